package piko

import (
	"cmp"

	"piko/internal/abi"
)

// FetchRequest is a request to one of the plugin's backends.
type FetchRequest struct {
	// Method defaults to GET.
	Method string
	// Path is appended to the backend's URL. It is empty, or starts with / or ?.
	Path    string
	Headers Headers
	Body    []byte
	// Coalesce shares one response among identical concurrent requests.
	Coalesce bool
}

// Fetch sends a request and waits for the whole response. Waiting does not count as CPU time.
func Fetch(backend string, request FetchRequest) (Response, error) {
	ret := abi.Begin()
	defer abi.End()
	request.send(abi.FetchSend, backend, ret)
	if err := (operation{"Fetch", backend}).result(ret, 4, fetchErrors); err != nil {
		return Response{}, err
	}
	return Response{Status: int(abi.U16(ret + 4)), Headers: liftHeaders(ret + 8), Body: abi.Bytes(ret + 16)}, nil
}

// FetchDetached sends a request in the background and discards the response.
func FetchDetached(backend string, request FetchRequest) error {
	ret := abi.Begin()
	defer abi.End()
	request.send(abi.FetchSendDetached, backend, ret)
	return operation{"FetchDetached", backend}.result(ret, 1, fetchErrors)
}

func (r FetchRequest) send(call func(_, _, _, _, _, _, _, _, _, _, _, _ uint32), backend string, ret uint32) {
	method := cmp.Or(r.Method, "GET")
	call(abi.Ptr(backend), abi.Len(backend), abi.Ptr(method), abi.Len(method), abi.Ptr(r.Path), abi.Len(r.Path),
		r.Headers.lower(), uint32(len(r.Headers)), abi.Ptr(r.Body), abi.Len(r.Body), abi.Bool(r.Coalesce), ret)
}
