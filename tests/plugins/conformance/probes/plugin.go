// The conformance plugin. It behaves the same in every language.
package main

import (
	"encoding/json"

	"piko"
)

var kept [][]byte

func main() {}

func init() {
	piko.Register(piko.Plugin{OnRequest: onRequest, OnRequestBody: onRequestBody, OnResponse: onResponse})
}

func onRequest(req *piko.Request) (piko.Verdict, error) {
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
	// begin framing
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
		// end framing
	}
	return piko.Next, nil
}
