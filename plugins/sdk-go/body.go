package piko

import "piko/internal/abi"

// Transform returns the bytes to send in place of a chunk. It may keep state, and hold back bytes until a later chunk.
// An error aborts the message, whatever on_error says.
type Transform func(req *Request, chunk Chunk) ([]byte, error)

// Chunk is a part of a streaming body. Its methods work only until the transform returns.
type Chunk struct {
	// Data has at most 64 KiB. Its boundaries are arbitrary: they may split a line or a UTF-8 sequence.
	Data []byte
	// End is set for the last chunk. Return everything that was held back.
	End bool
}

// The node keeps this instance for one body.
var activeTransform Transform

// TransformBody passes the body through transform as it streams. Only in OnRequest and OnRequestBody.
func (r *Request) TransformBody(transform Transform) error {
	return r.transformBody("Request.TransformBody", abi.RequestTransformBody, transform)
}

// TransformBody passes the body through transform as it streams. Only in OnResponse and OnResponseBody.
func (r *ResponseHead) TransformBody(transform Transform) error {
	return r.transformBody("ResponseHead.TransformBody", abi.ResponseHeadTransformBody, transform)
}

func (h handle) transformBody(function string, call func(self, ret uint32), transform Transform) error {
	if err := h.enable(function, call); err != nil {
		return err
	}
	activeTransform = transform
	return nil
}

// ReadStartOfBody is like ReadBody, but passes the first max_body bytes of a larger body instead of rejecting it.
// Return its results from OnRequest.
func (r *Request) ReadStartOfBody() (Verdict, error) {
	return ReadBody, r.enable("Request.ReadStartOfBody", abi.RequestAllowPartialBody)
}

// ReadStartOfBody is like ReadBody, but passes the first max_body bytes of a larger body instead of failing. Return
// its results from OnResponse.
func (r *ResponseHead) ReadStartOfBody() (Verdict, error) {
	return ReadBody, r.enable("ResponseHead.ReadStartOfBody", abi.ResponseHeadAllowPartialBody)
}

// IsBodyPartial reports whether OnRequestBody received only the start of the body.
func (r *Request) IsBodyPartial() bool { return abi.RequestIsBodyPartial(uint32(r.handle)) != 0 }

// IsBodyPartial reports whether OnResponseBody received only the start of the body.
func (r *ResponseHead) IsBodyPartial() bool {
	return abi.ResponseHeadIsBodyPartial(uint32(r.handle)) != 0
}

// Finish ends the body after this chunk's output, as if it were complete. The rest of the input is discarded.
func (Chunk) Finish() error {
	ret := abi.Begin()
	defer abi.End()
	abi.BodyFinish(ret)
	return operation{function: "Chunk.Finish"}.result(ret, 1, editErrors)
}

// Trailers returns the trailers, which arrive with the last chunk.
func (Chunk) Trailers() Headers {
	ret := abi.Begin()
	defer abi.End()
	abi.BodyTrailers(ret)
	return liftHeaders(ret)
}

// SetTrailer replaces all values of a trailer. Edits count only with the chunk that ends the body.
func (Chunk) SetTrailer(name, value string) error {
	ret := abi.Begin()
	defer abi.End()
	abi.BodySetTrailer(abi.Ptr(name), abi.Len(name), abi.Ptr(value), abi.Len(value), ret)
	return operation{"Chunk.SetTrailer", name}.result(ret, 1, editErrors)
}

// RemoveTrailer removes all values of a trailer.
func (Chunk) RemoveTrailer(name string) error {
	ret := abi.Begin()
	defer abi.End()
	abi.BodyRemoveTrailer(abi.Ptr(name), abi.Len(name), ret)
	return operation{"Chunk.RemoveTrailer", name}.result(ret, 1, editErrors)
}
