package piko

import (
	"encoding/json"
	"math"
	"strings"

	"piko/internal/abi"
)

// Request is a request or TCP connection. It is valid only until its hook returns.
type Request struct{ handle }

// Method returns the method, such as GET.
func (r *Request) Method() string { return r.text(abi.RequestMethod) }

// SetMethod changes the method. HEAD and CONNECT cannot be set or replaced.
func (r *Request) SetMethod(method string) error {
	return r.edit(operation{"Request.SetMethod", method}, abi.RequestSetMethod, method)
}

// PathWithQuery returns the target, such as /a/b?c=d, neither decoded nor normalized.
func (r *Request) PathWithQuery() string { return r.text(abi.RequestPathWithQuery) }

// Path returns the target without its query.
func (r *Request) Path() string {
	path, _, _ := strings.Cut(r.PathWithQuery(), "?")
	return path
}

// SetPathWithQuery replaces the target. It must start with / and be percent-encoded.
func (r *Request) SetPathWithQuery(target string) error {
	return r.edit(operation{function: "Request.SetPathWithQuery"}, abi.RequestSetPathWithQuery, target)
}

// Authority returns the Host header, including the port.
func (r *Request) Authority() string { return r.text(abi.RequestAuthority) }

// Scheme returns http or https.
func (r *Request) Scheme() string { return r.text(abi.RequestScheme) }

// ClientIP returns the client's address, without a port.
func (r *Request) ClientIP() string { return r.text(abi.RequestClientIp) }

// Protocol returns the kind of traffic.
func (r *Request) Protocol() Protocol { return protocols[abi.RequestProtocol(uint32(r.handle))] }

// Tenant returns "" for the default tenant.
func (r *Request) Tenant() string { return string(r.optional(abi.RequestTenant)) }

// SNI returns the server name in the client's TLS handshake, or "".
func (r *Request) SNI() string { return string(r.optional(abi.RequestSni)) }

// Certificate is a client certificate that the node has verified.
type Certificate struct {
	Subject, Issuer        string
	DNSNames, Emails, URIs []string
	// Fingerprint is the SHA-256 of DER, in lowercase hexadecimal.
	Fingerprint string
	DER         []byte
}

// ClientCertificate returns nil if the client presented none.
func (r *Request) ClientCertificate() *Certificate {
	ret := abi.Begin()
	defer abi.End()
	abi.RequestClientCertificate(uint32(r.handle), ret)
	if abi.U8(ret) == 0 {
		return nil
	}
	return &Certificate{
		Subject: abi.String(ret + 4), Issuer: abi.String(ret + 12),
		DNSNames: abi.Strings(ret + 20), Emails: abi.Strings(ret + 28), URIs: abi.Strings(ret + 36),
		Fingerprint: abi.String(ret + 44), DER: abi.Bytes(ret + 52),
	}
}

// Claims returns the verified claims of the client's token, or nil.
func (r *Request) Claims() json.RawMessage { return r.optional(abi.RequestClaims) }

// Token returns the token that Claims are from. It is "" unless the operator has set token: true for this plugin.
func (r *Request) Token() string { return string(r.optional(abi.RequestToken)) }

// Endpoint returns the target endpoint, or "".
func (r *Request) Endpoint() string { return string(r.optional(abi.RequestEndpoint)) }

// SetEndpoint routes the request to another endpoint.
func (r *Request) SetEndpoint(id string) error {
	return r.edit(operation{"Request.SetEndpoint", id}, abi.RequestSetEndpoint, id)
}

// SetFallbacks names up to 4 endpoints to try in order. Without anyMethod, a request that a service may have
// processed is sent again only if its method is idempotent.
func (r *Request) SetFallbacks(ids []string, anyMethod bool) error {
	ret := abi.Begin()
	defer abi.End()
	var words []uint32
	for _, id := range ids {
		words = append(words, abi.Ptr(id), abi.Len(id))
	}
	abi.RequestSetFallbacks(uint32(r.handle), abi.Words(words...), uint32(len(ids)), abi.Bool(anyMethod), ret)
	return operation{function: "Request.SetFallbacks"}.result(ret, 1, editErrors)
}

// SetUpstream prefers one agent of the request's endpoint for this attempt. id is from ResponseHead.Upstream or
// UpstreamIDs, and may come from a client. With strict, the request fails as no_upstream rather than go to another
// agent. A later SetEndpoint clears the choice. The error is ErrInvalidValue if id does not have the form of an ID.
func (r *Request) SetUpstream(id string, strict bool) error {
	// A client's header may hold any bytes, and a string that is not UTF-8 would trap.
	id = strings.ToValidUTF8(id, "\uFFFD")
	ret := abi.Begin()
	defer abi.End()
	abi.RequestSetUpstream(uint32(r.handle), abi.Ptr(id), abi.Len(id), abi.Bool(strict), ret)
	return operation{function: "Request.SetUpstream"}.result(ret, 1, editErrors)
}

// Retry discards the response, and runs this plugin's request hooks again on the request as they first received it.
// Use SetState to tell them what to change. It declares that the request is safe to repeat, whatever its method.
//
// It works in OnResponse and OnResponseBody, and in OnLocalResponse for a missing, failed or overloaded upstream. The
// error is ErrTooLarge if the node no longer has the whole body, and ErrForbidden after four retries or if the request
// cannot be repeated. The response then stands.
func (r *Request) Retry(withBody bool) error {
	ret := abi.Begin()
	defer abi.End()
	abi.RequestRetry(uint32(r.handle), abi.Bool(withBody), ret)
	return operation{function: "Request.Retry"}.result(ret, 1, editErrors)
}

// Header returns the first value of a header, or "". Names are case-insensitive.
func (r *Request) Header(name string) string { return string(r.lookup(abi.RequestHeader, name)) }

// HeaderValues returns all values of a header.
func (r *Request) HeaderValues(name string) []string { return r.values(abi.RequestHeaderAll, name) }

// Headers returns all headers, with lowercase names.
func (r *Request) Headers() Headers { return r.headers(abi.RequestHeaders) }

// Cookie returns the first cookie of this name, undecoded, or "".
func (r *Request) Cookie(name string) string {
	for _, header := range r.HeaderValues("cookie") {
		for pair := range strings.SplitSeq(header, ";") {
			if key, value, ok := strings.Cut(strings.TrimSpace(pair), "="); ok && key == name {
				return value
			}
		}
	}
	return ""
}

// SetHeader replaces all values of a header.
func (r *Request) SetHeader(name, value string) error {
	return r.put("Request.SetHeader", abi.RequestSetHeader, name, value)
}

// AddHeader appends a value.
func (r *Request) AddHeader(name, value string) error {
	return r.put("Request.AddHeader", abi.RequestAppendHeader, name, value)
}

// RemoveHeader removes all values of a header.
func (r *Request) RemoveHeader(name string) error {
	return r.edit(operation{"Request.RemoveHeader", name}, abi.RequestRemoveHeader, name)
}

// SetBody replaces the bytes that OnRequestBody received.
func (r *Request) SetBody(body []byte) error {
	return r.edit(operation{function: "Request.SetBody"}, abi.RequestSetBody, string(body))
}

// SetResponseHeader sets a header of the eventual response, proxied or local.
func (r *Request) SetResponseHeader(name, value string) error {
	return r.put("Request.SetResponseHeader", abi.RequestSetResponseHeader, name, value)
}

// AddResponseHeader is like SetResponseHeader, but keeps existing values.
func (r *Request) AddResponseHeader(name, value string) error {
	return r.put("Request.AddResponseHeader", abi.RequestAppendResponseHeader, name, value)
}

// State returns a value that any plugin stored earlier in this request, or nil.
func (r *Request) State(key string) []byte { return r.lookup(abi.RequestState, key) }

// SetState stores a value for all later hooks of this request.
func (r *Request) SetState(key string, value []byte) error {
	return r.put("Request.SetState", abi.RequestSetState, key, string(value))
}

// SetLogField adds a field to the request's access log line.
func (r *Request) SetLogField(key, value string) error {
	return r.put("Request.SetLogField", abi.RequestSetLogField, key, value)
}

// ResponseHead is the head of a response. It is valid only until its hook returns.
type ResponseHead struct{ handle }

// Status returns the status code.
func (r *ResponseHead) Status() int { return int(abi.ResponseHeadStatus(uint32(r.handle))) }

// SetStatus sets a status from 200 to 599. 204, 205 and 304 cannot be set or replaced.
func (r *ResponseHead) SetStatus(status int) error {
	ret := abi.Begin()
	defer abi.End()
	abi.ResponseHeadSetStatus(uint32(r.handle), lowerStatus(status), ret)
	return operation{function: "ResponseHead.SetStatus"}.result(ret, 1, editErrors)
}

// lowerStatus saturates, so that the node rejects a status that would otherwise wrap around to a valid one.
func lowerStatus(status int) uint32 { return uint32(min(max(status, 0), math.MaxUint16)) }

// Endpoint returns the endpoint that responded, which may be a fallback.
func (r *ResponseHead) Endpoint() string { return r.text(abi.ResponseHeadEndpoint) }

// Upstream returns the ID of the agent that responded, for Request.SetUpstream, or "" if no agent did.
func (r *ResponseHead) Upstream() string { return string(r.optional(abi.ResponseHeadUpstream)) }

// Header returns the first value of a header, or "". Names are case-insensitive.
func (r *ResponseHead) Header(name string) string {
	return string(r.lookup(abi.ResponseHeadHeader, name))
}

// HeaderValues returns all values of a header.
func (r *ResponseHead) HeaderValues(name string) []string {
	return r.values(abi.ResponseHeadHeaderAll, name)
}

// Headers returns all headers, with lowercase names.
func (r *ResponseHead) Headers() Headers { return r.headers(abi.ResponseHeadHeaders) }

// SetHeader replaces all values of a header.
func (r *ResponseHead) SetHeader(name, value string) error {
	return r.put("ResponseHead.SetHeader", abi.ResponseHeadSetHeader, name, value)
}

// AddHeader appends a value.
func (r *ResponseHead) AddHeader(name, value string) error {
	return r.put("ResponseHead.AddHeader", abi.ResponseHeadAppendHeader, name, value)
}

// RemoveHeader removes all values of a header.
func (r *ResponseHead) RemoveHeader(name string) error {
	return r.edit(operation{"ResponseHead.RemoveHeader", name}, abi.ResponseHeadRemoveHeader, name)
}

// SetBody replaces the bytes that OnResponseBody or OnLocalResponse received.
func (r *ResponseHead) SetBody(body []byte) error {
	return r.edit(operation{function: "ResponseHead.SetBody"}, abi.ResponseHeadSetBody, string(body))
}

// ErrorCode returns a code such as no_upstream if the node or an agent generated the response, or "".
func (r *ResponseHead) ErrorCode() string { return string(r.optional(abi.ResponseHeadErrorCode)) }
