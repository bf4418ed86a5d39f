// Package piko is the SDK for Piko plugins, contract piko:plugin@0.2.0.
//
// Call [Register] from an init function, and build with `go tool piko-build`. An instance handles one call at a time,
// and the hooks of one request may run in different instances. Goroutines run only while a hook does.
// time.Sleep suspends the call, and does not count as CPU time.
package piko

import (
	"encoding/json"
	"time"
)

// Plugin holds a plugin's hooks. The node calls only those that are set. A hook that returns an error or panics fails
// the call, and the operator's on_error decides what happens to the request.
type Plugin struct {
	// Init runs once in every new instance. It receives the plugin's config: text unchanged, a YAML mapping as JSON,
	// or nothing. It may read secrets and files, but not wait for a backend or the store.
	Init func(config []byte) error
	// OnAuthenticate runs as a method of access.any_of, at each endpoint whose entry names the plugin. It may edit only
	// headers, state and log fields, and its edits of headers apply only if it allows the request.
	OnAuthenticate func(req *Request) (Authentication, error)
	// AuthenticateReplacesRequest is for a plugin whose OnRequest makes the same check as its OnAuthenticate. OnRequest
	// then runs only at endpoints where any_of does not name the plugin.
	AuthenticateReplacesRequest bool
	// OnRequest runs before an upstream is chosen.
	OnRequest func(req *Request) (Verdict, error)
	// OnRequestBody runs after OnRequest returned ReadBody, or for every request if OnRequest is not set.
	OnRequestBody func(req *Request, body []byte) (Verdict, error)
	// OnResponse runs with the head of each service response.
	OnResponse func(req *Request, resp *ResponseHead) (Verdict, error)
	// OnResponseBody runs after OnResponse returned ReadBody, or for every response if OnResponse is not set.
	OnResponseBody func(req *Request, resp *ResponseHead, body []byte) (Verdict, error)
	// OnResponseChunk receives a copy of the streaming body after OnResponse returned ObserveBody, or for every
	// response if OnResponse is not set.
	OnResponseChunk func(req *Request, chunk []byte, end bool) error
	// OnComplete runs once for every request that the plugin saw, however it ended.
	OnComplete func(req *Request, completion Completion) error
	// OnListen admits an agent's listener.
	OnListen func(listener Listener) (Admission, error)
	// OnConnect admits a TCP connection, in place of OnRequest.
	OnConnect func(conn *Request) (Admission, error)
	// OnTick runs after the plugin loads and then every tick, once per node.
	OnTick func() error
	// OnLocalResponse edits a response that the node, a policy or another plugin generated, also for a request that was
	// rejected before this plugin saw it. Only a 502 or 504 can become a 2xx.
	OnLocalResponse func(req *Request, resp *ResponseHead, body []byte) error
	// OnUnload runs once per node, for up to 3 s, when a reload replaces or removes this version and at shutdown.
	OnUnload func() error
}

var registered Plugin

// Register sets the plugin's hooks. Call it from an init function: main never runs.
func Register(plugin Plugin) { registered = plugin }

// Verdict is a decision on a request or response. The zero value is Next.
type Verdict struct {
	// The case's position in the WIT variant.
	tag      uint32
	response Response
}

var (
	// Next continues with the next plugin.
	Next = Verdict{}
	// ReadBody buffers the body and calls OnRequestBody or OnResponseBody.
	ReadBody = Verdict{tag: 2}
	// ObserveBody continues and calls OnResponseChunk. It applies only to responses.
	ObserveBody = Verdict{tag: 3}
)

// Respond stops and responds with plain text.
func Respond(status int, text string) Verdict {
	headers := Headers{{"content-type", "text/plain; charset=utf-8"}}
	return RespondWith(Response{Status: status, Headers: headers, Body: []byte(text)})
}

// RespondWith stops and sends a complete response.
func RespondWith(response Response) Verdict { return Verdict{tag: 1, response: response} }

// Authentication is the result of OnAuthenticate. The zero value is Skip("").
type Authentication struct {
	outcome   outcome
	claims    map[string]any
	challenge string
	response  Response
}

type outcome int

const (
	skipped outcome = iota
	allowed
	denied
)

// AllowAs admits the request as the user that the claim "sub" names. "email" and "groups" reach the service too. The
// call fails if encoding/json cannot marshal the claims.
func AllowAs(claims map[string]any) Authentication {
	return Authentication{outcome: allowed, claims: claims}
}

// Skip reports that the request has no credential for this method. challenge is for WWW-Authenticate, or "".
func Skip(challenge string) Authentication { return Authentication{challenge: challenge} }

// DenyWith sends a response, unless another method allows the request. Its status must be 300 or more.
func DenyWith(response Response) Authentication {
	return Authentication{outcome: denied, response: response}
}

// Admission is a decision on a listener or a connection. The zero value refuses.
type Admission struct {
	allowed bool
	reason  string
}

// Allow admits a listener or a connection.
var Allow = Admission{allowed: true}

// Deny refuses, with a reason that the agent or client is shown.
func Deny(reason string) Admission { return Admission{reason: reason} }

// Protocol is the kind of traffic that a listener serves.
type Protocol string

const (
	HTTP Protocol = "http"
	TCP  Protocol = "tcp"
	UDP  Protocol = "udp"
)

var protocols = [...]Protocol{HTTP, TCP, UDP}

// Completion describes how a request ended.
type Completion struct {
	// Status is 0 if none was sent.
	Status int
	// Error is the error code, such as no_upstream, or empty.
	Error             string
	BytesIn, BytesOut uint64
	Duration          time.Duration
}

// Listener is an agent's request to serve an endpoint.
type Listener struct {
	Endpoint string
	Protocol Protocol
	// Tenant is empty for the default tenant.
	Tenant           string
	AgentID, AgentIP string
	// Claims holds the verified claims of the agent's token, or nil.
	Claims json.RawMessage
	// Hosts lists the custom domains that the agent requests.
	Hosts []string
	// Port is the public port that the agent requests, 0 for any, or nil.
	Port *uint16
}
