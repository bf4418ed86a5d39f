// Internal redirects: a service responds with x-redirect-endpoint, and the node sends the same request there.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"piko"
)

// The control headers of a response, which are also the keys of the request state that holds their values.
const (
	endpointHeader = "x-redirect-endpoint"
	pathHeader     = "x-redirect-path"
)

var config struct {
	// Targets is required, because a plugin can reach internal endpoints and services are not trusted.
	Targets []string `json:"targets"`
}

// Without a tenant, because a retry cannot leave its own.
var endpointName = regexp.MustCompile(`^[\w.~-]+$`)

func init() {
	piko.Register(piko.Plugin{Init: configure, OnRequest: onRequest, OnRequestBody: onRequestBody, OnResponse: onResponse})
}

func main() {}

func configure(text []byte) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&config); err != nil && len(text) > 0 {
		return err
	}
	if len(config.Targets) == 0 {
		return errors.New("targets: expected the endpoints that a service may redirect to")
	}
	for i, target := range config.Targets {
		if !endpointName.MatchString(target) {
			return fmt.Errorf("targets[%d]: %q is not an endpoint name", i, target)
		}
	}
	return nil
}

// onRequest runs for each attempt, on the request as the client sent it.
func onRequest(req *piko.Request) (piko.Verdict, error) {
	if req.Protocol() != piko.HTTP {
		return piko.Next, nil
	}
	// A service that echoes headers would otherwise let the client choose the target.
	if err := errors.Join(req.RemoveHeader(endpointHeader), req.RemoveHeader(pathHeader)); err != nil {
		return piko.Next, err
	}
	if endpoint := req.State(endpointHeader); len(endpoint) > 0 {
		if err := req.SetEndpoint(string(endpoint)); err != nil {
			return piko.Next, err
		}
	}
	if path := req.State(pathHeader); len(path) > 0 && req.SetPathWithQuery(string(path)) != nil {
		return piko.Respond(502, "cannot redirect: the service named an invalid path\n"), nil
	}
	// A gRPC client may wait for a response before it sends the rest of its body.
	if req.Method() == "GET" || req.Method() == "HEAD" || strings.HasPrefix(req.Header("content-type"), "application/grpc") {
		return piko.Next, nil
	}
	// The node keeps what it has buffered for a retry. A body over max_body streams on.
	return req.ReadStartOfBody()
}

func onRequestBody(*piko.Request, []byte) (piko.Verdict, error) { return piko.Next, nil }

// onResponse discards or replaces every response that names an endpoint, so the client never sees the name.
func onResponse(req *piko.Request, resp *piko.ResponseHead) (piko.Verdict, error) {
	endpoints, path := resp.HeaderValues(endpointHeader), resp.Header(pathHeader)
	if len(endpoints) == 0 {
		return piko.Next, resp.RemoveHeader(pathHeader)
	}
	if len(endpoints) > 1 || !slices.Contains(config.Targets, endpoints[0]) {
		piko.Logf(piko.LevelWarn, "%s redirected to %q: expected one of targets", resp.Endpoint(), endpoints)
		return piko.Respond(502, "cannot redirect: the target is not allowed\n"), nil
	}
	switch err := req.Retry(true); {
	case errors.Is(err, piko.ErrTooLarge):
		return piko.Respond(413, "cannot redirect: the request body is too large to send again\n"), nil
	case err != nil:
		return piko.Respond(502, "cannot redirect: too many redirects, or the request cannot be repeated\n"), nil
	}
	if path != "" {
		if err := req.SetState(pathHeader, []byte(path)); err != nil {
			return piko.Next, err
		}
	}
	return piko.Next, req.SetState(endpointHeader, []byte(endpoints[0]))
}
