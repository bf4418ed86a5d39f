// The conformance plugin. It behaves the same in every language.
package main

import (
	"encoding/json"
	// begin since 0.4.0
	"errors"
	"fmt"
	// end since 0.4.0

	"piko"
)

var kept [][]byte

func main() {}

func init() {
	piko.Register(piko.Plugin{OnRequest: onRequest, OnRequestBody: onRequestBody, OnResponse: onResponse})
}

func onRequest(req *piko.Request) (piko.Verdict, error) {
	// begin since 0.4.0
	if attempts := req.State("attempts"); attempts != nil {
		signature, err := piko.Sign("EdDSA", piko.Secret("key"), []byte(req.Cookie("b")))
		return piko.Next, errors.Join(err, req.AddHeader("x-attempt", fmt.Sprintf("%s %x", attempts, signature)))
	}
	// end since 0.4.0
	if req.Method() == "POST" {
		return piko.ReadBody, nil
	}
	return piko.Next, nil
}

func onRequestBody(_ *piko.Request, body []byte) (piko.Verdict, error) {
	var value any
	return piko.RespondWith(piko.Response{Status: 200, Body: body}), json.Unmarshal(body, &value)
}

func acknowledge(transform piko.Transform) piko.Transform {
	return func(req *piko.Request, chunk piko.Chunk) ([]byte, error) {
		output, err := transform(req, chunk)
		return append(output, 0), err
	}
}

func onResponse(req *piko.Request, resp *piko.ResponseHead) (piko.Verdict, error) {
	switch req.Header("x-transform") {
	case "same":
		return piko.Next, resp.TransformBody(func(_ *piko.Request, chunk piko.Chunk) ([]byte, error) {
			return chunk.Data, nil
		})
	case "guide":
		return piko.Next, resp.TransformBody(func(_ *piko.Request, chunk piko.Chunk) ([]byte, error) {
			for i, b := range chunk.Data {
				if 'a' <= b && b <= 'z' {
					chunk.Data[i] -= 'a' - 'A'
				}
			}
			return chunk.Data, nil
		})
	case "store":
		return piko.Next, resp.TransformBody(func(req *piko.Request, chunk piko.Chunk) ([]byte, error) {
			return chunk.Data, req.SetState("chunk", chunk.Data)
		})
	case "keep":
		return piko.Next, resp.TransformBody(func(_ *piko.Request, chunk piko.Chunk) ([]byte, error) {
			kept = append(kept, chunk.Data)
			return chunk.Data, nil
		})
	// begin since 0.4.0
	case "retry", "retry-without-body":
		switch err := req.Retry(req.Header("x-transform") == "retry"); {
		case errors.Is(err, piko.ErrTooLarge):
			return piko.Next, resp.SetHeader("x-retry", "too-large")
		case errors.Is(err, piko.ErrForbidden):
			return piko.Next, resp.SetHeader("x-retry", "forbidden")
		}
		return piko.Next, req.SetState("attempts", append(req.State("attempts"), 'i'))
	case "lines":
		return piko.Next, resp.TransformBody(acknowledge(piko.Lines(func(_ *piko.Request, line []byte) ([]byte, error) {
			return []byte("[" + string(line) + "]"), nil
		})))
	case "events":
		return piko.Next, resp.TransformBody(acknowledge(piko.Events(func(_ *piko.Request, event *piko.Event) ([]byte, error) {
			id, ok := event.Field("id")
			if ok {
				id += "\r"
			}
			if data, ok := event.Data(); ok {
				event.SetData(id + "[" + data + "]")
			}
			return event.Bytes(), nil
		})))
		// end since 0.4.0
	}
	return piko.Next, nil
}
