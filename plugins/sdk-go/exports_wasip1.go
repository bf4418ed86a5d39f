package piko

import (
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"time"

	"piko/internal/abi"
)

// run calls a hook and returns the address of a result<T, string>. The hook returns the words of T.
func run(hook func() ([]uint32, error)) (result uint32) {
	defer abi.CollectAfterSpike()
	defer func() {
		if value := recover(); value != nil {
			result = failure(fmt.Sprintf("panic: %v%s", value, panicSite()))
		}
	}()
	words, err := hook()
	if err != nil {
		return failure(err.Error())
	}
	return abi.Words(append([]uint32{0}, words...)...)
}

func failure(message string) uint32 {
	message = strings.ToValidUTF8(message, "\uFFFD")
	return abi.Words(1, abi.Ptr(message), abi.Len(message))
}

// panicSite lists the innermost frames outside the runtime and the SDK.
func panicSite() (site string) {
	callers := make([]uintptr, 12)
	frames := runtime.CallersFrames(callers[:runtime.Callers(1, callers)])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if pkg, _, _ := strings.Cut(frame.Function, "."); pkg != "runtime" && pkg != "piko" && strings.HasSuffix(frame.File, ".go") {
			site += fmt.Sprintf(" at %s (%s:%d)", frame.Function, frame.File, frame.Line)
		}
	}
	return site
}

// take copies a list argument, which the next import would overwrite.
func take(ptr, length uint32) []byte {
	abi.Begin()
	defer abi.End()
	return abi.Copy(ptr, length)
}

func lowerVerdict(v Verdict, err error) ([]uint32, error) {
	if v.tag != 1 {
		return []uint32{v.tag, 0, 0, 0, 0, 0}, err
	}
	return lowerResponseCase(v.tag, v.response), err
}

// lowerResponseCase returns the words of a variant whose case holds a response.
func lowerResponseCase(tag uint32, r Response) []uint32 {
	return []uint32{tag, lowerStatus(r.Status), r.Headers.lower(), uint32(len(r.Headers)), abi.Ptr(r.Body), abi.Len(r.Body)}
}

func lowerRequestVerdict(v Verdict, err error) ([]uint32, error) {
	if err == nil && v.tag == ObserveBody.tag {
		return nil, errors.New("ObserveBody applies only to responses")
	}
	return lowerVerdict(v, err)
}

func lowerAuthentication(a Authentication, err error) ([]uint32, error) {
	// The cases of the WIT variant, in order.
	const allow, skip, deny = 0, 1, 2
	if err != nil {
		return nil, err
	}
	switch a.outcome {
	case allowed:
		claims, err := json.Marshal(a.claims)
		if err != nil {
			return nil, fmt.Errorf("AllowAs: %w", err)
		}
		return []uint32{allow, abi.Ptr(claims), abi.Len(claims), 0, 0, 0}, nil
	case denied:
		return lowerResponseCase(deny, a.response), nil
	default:
		challenge := strings.ToValidUTF8(a.challenge, "\uFFFD")
		return []uint32{skip, abi.Bool(challenge != ""), abi.Ptr(challenge), abi.Len(challenge), 0, 0}, nil
	}
}

func lowerAdmission(a Admission, err error) ([]uint32, error) {
	reason := strings.ToValidUTF8(a.reason, "\uFFFD")
	return []uint32{abi.Bool(!a.allowed), abi.Ptr(reason), abi.Len(reason)}, err
}

//go:wasmexport piko:plugin/lifecycle@0.2.0#hooks
func hooks() (set uint32) {
	p := registered
	for bit, isSet := range []bool{
		p.OnRequest != nil, p.OnRequestBody != nil, p.OnResponse != nil, p.OnResponseBody != nil,
		p.OnResponseChunk != nil, p.OnComplete != nil, p.OnListen != nil, p.OnConnect != nil, p.OnTick != nil,
	} {
		set |= abi.Bool(isSet) << bit
	}
	return set
}

//go:wasmexport piko:plugin/more-hooks@0.2.0#more-hooks
func moreHooks() uint32 {
	abi.Reset()
	var words []uint32
	for _, name := range moreHookNames() {
		words = append(words, abi.Ptr(name), abi.Len(name))
	}
	return abi.Words(abi.Words(words...), uint32(len(words)/2))
}

func moreHookNames() (names []string) {
	if registered.OnAuthenticate != nil {
		names = append(names, "on-authenticate")
	}
	if registered.AuthenticateReplacesRequest {
		names = append(names, "authenticate-replaces-request")
	}
	if registered.OnLocalResponse != nil {
		names = append(names, "on-local-response")
	}
	if registered.OnUnload != nil {
		names = append(names, "on-unload")
	}
	return names
}

//go:wasmexport piko:plugin/lifecycle@0.2.0#init
func initialize(config, length uint32) uint32 {
	return run(func() ([]uint32, error) {
		if hooks() == 0 && len(moreHookNames()) == 0 {
			return nil, errors.New("no hooks: call piko.Register from an init function")
		}
		if registered.AuthenticateReplacesRequest && registered.OnAuthenticate == nil {
			return nil, errors.New("AuthenticateReplacesRequest needs OnAuthenticate")
		}
		if registered.Init == nil {
			return nil, nil
		}
		return nil, registered.Init(take(config, length))
	})
}

//go:wasmexport piko:plugin/authenticate-hook@0.2.0#on-authenticate
func onAuthenticate(req uint32) uint32 {
	abi.Reset()
	defer abi.RequestDrop(req)
	return run(func() ([]uint32, error) { return lowerAuthentication(registered.OnAuthenticate(&Request{handle(req)})) })
}

//go:wasmexport piko:plugin/request-hook@0.2.0#on-request
func onRequest(req uint32) uint32 {
	abi.Reset()
	defer abi.RequestDrop(req)
	return run(func() ([]uint32, error) { return lowerRequestVerdict(registered.OnRequest(&Request{handle(req)})) })
}

//go:wasmexport piko:plugin/request-body-hook@0.2.0#on-request-body
func onRequestBody(req, body, length uint32) uint32 {
	defer abi.RequestDrop(req)
	return run(func() ([]uint32, error) {
		return lowerRequestVerdict(registered.OnRequestBody(&Request{handle(req)}, take(body, length)))
	})
}

//go:wasmexport piko:plugin/response-hook@0.2.0#on-response
func onResponse(req, resp uint32) uint32 {
	abi.Reset()
	defer abi.RequestDrop(req)
	defer abi.ResponseHeadDrop(resp)
	return run(func() ([]uint32, error) {
		return lowerVerdict(registered.OnResponse(&Request{handle(req)}, &ResponseHead{handle(resp)}))
	})
}

//go:wasmexport piko:plugin/response-body-hook@0.2.0#on-response-body
func onResponseBody(req, resp, body, length uint32) uint32 {
	defer abi.RequestDrop(req)
	defer abi.ResponseHeadDrop(resp)
	return run(func() ([]uint32, error) {
		head := &ResponseHead{handle(resp)}
		return lowerVerdict(registered.OnResponseBody(&Request{handle(req)}, head, take(body, length)))
	})
}

//go:wasmexport piko:plugin/response-chunk-hook@0.2.0#on-response-chunk
func onResponseChunk(req, chunk, length, end uint32) uint32 {
	defer abi.RequestDrop(req)
	return run(func() ([]uint32, error) {
		return nil, registered.OnResponseChunk(&Request{handle(req)}, take(chunk, length), end != 0)
	})
}

//go:wasmexport piko:plugin/transform-hook@0.2.0#on-transform
func onTransform(req, chunk, length, end uint32) uint32 {
	defer abi.RequestDrop(req)
	return run(func() ([]uint32, error) {
		transform, data := activeTransform, take(chunk, length)
		if transform == nil {
			return nil, errors.New("no hook has called TransformBody")
		}
		if end != 0 {
			activeTransform = nil
		}
		output, err := transform(&Request{handle(req)}, Chunk{Data: data, End: end != 0})
		return []uint32{abi.Ptr(output), abi.Len(output)}, err
	})
}

//go:wasmexport piko:plugin/local-response-hook@0.2.0#on-local-response
func onLocalResponse(req, resp, body, length uint32) uint32 {
	defer abi.RequestDrop(req)
	defer abi.ResponseHeadDrop(resp)
	return run(func() ([]uint32, error) {
		return nil, registered.OnLocalResponse(&Request{handle(req)}, &ResponseHead{handle(resp)}, take(body, length))
	})
}

//go:wasmexport piko:plugin/complete-hook@0.2.0#on-complete
func onComplete(req, status, _, code, length uint32, bytesIn, bytesOut, ms uint64) uint32 {
	defer abi.RequestDrop(req)
	return run(func() ([]uint32, error) {
		// An absent error is lowered as zeros, and so reads as "".
		return nil, registered.OnComplete(&Request{handle(req)}, Completion{
			Status: int(status), Error: string(take(code, length)), BytesIn: bytesIn, BytesOut: bytesOut,
			Duration: time.Duration(ms) * time.Millisecond,
		})
	})
}

//go:wasmexport piko:plugin/listen-hook@0.2.0#on-listen
func onListen(at uint32) uint32 {
	abi.Begin()
	listener := Listener{
		Endpoint: abi.String(at), Protocol: protocols[abi.U8(at+8)], Tenant: string(abi.OptionalBytes(at + 12)),
		AgentID: abi.String(at + 24), AgentIP: abi.String(at + 32), Claims: abi.OptionalBytes(at + 40),
		Hosts: abi.Strings(at + 52),
	}
	if abi.U8(at+60) != 0 {
		port := abi.U16(at + 62)
		listener.Port = &port
	}
	abi.End()
	return run(func() ([]uint32, error) { return lowerAdmission(registered.OnListen(listener)) })
}

//go:wasmexport piko:plugin/connect-hook@0.2.0#on-connect
func onConnect(conn uint32) uint32 {
	abi.Reset()
	defer abi.RequestDrop(conn)
	return run(func() ([]uint32, error) { return lowerAdmission(registered.OnConnect(&Request{handle(conn)})) })
}

//go:wasmexport piko:plugin/tick-hook@0.2.0#on-tick
func onTick() uint32 {
	abi.Reset()
	return run(func() ([]uint32, error) { return nil, registered.OnTick() })
}

//go:wasmexport piko:plugin/unload-hook@0.2.0#on-unload
func onUnload() uint32 {
	abi.Reset()
	return run(func() ([]uint32, error) { return nil, registered.OnUnload() })
}
