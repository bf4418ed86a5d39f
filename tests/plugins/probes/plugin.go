// A plugin for tests/plugins/templates that uses every hook and import. The probes of all languages behave alike.
package main

import (
	"bytes"
	"crypto/hmac"
	cryptorand "crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"time"

	"piko"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

var (
	digestPattern = regexp.MustCompile("^[0-9a-f]{64}$")
	// Thousands of calls exceed the memory limit unless the garbage collector runs.
	garbage []byte
)

var probes = map[string]func(r *piko.Request) any{
	"/time":   func(*piko.Request) any { return time.Now().Unix() },
	"/random": func(*piko.Request) any { return []any{rand.Float64(), cryptorand.Text()} },
	"/print":  func(*piko.Request) any { return must(fmt.Println("probe output")) },
	"/throw": func(*piko.Request) any {
		panic("probe error")
	},
	"/sleep": func(*piko.Request) any {
		start := time.Now()
		time.Sleep(1200 * time.Millisecond)
		return time.Since(start) >= 1200*time.Millisecond
	},
	"/crypto": func(*piko.Request) any {
		key, data := []byte("key"), []byte("data")
		tag := must(piko.HMAC("SHA-256", key, data))
		_, err := piko.Digest("MD4", data)
		return []any{
			hex.EncodeToString(must(piko.Digest("SHA-256", data))), hex.EncodeToString(tag),
			must(piko.VerifyHMAC("SHA-256", key, data, tag)), must(piko.VerifyHMAC("SHA-256", key, nil, tag)),
			errors.Is(err, piko.ErrUnsupportedAlgorithm),
		}
	},
	"/signature": func(r *piko.Request) any {
		var c struct{ Alg, SPKI, Token string }
		must(0, json.Unmarshal([]byte(r.Header("x-case")), &c))
		at := strings.LastIndex(c.Token, ".")
		signature := must(base64.RawURLEncoding.DecodeString(c.Token[at+1:]))
		isValid, err := piko.VerifySignature(c.Alg, []byte(c.SPKI), []byte(c.Token[:at]), signature)
		if errors.Is(err, piko.ErrInvalidKey) {
			return "invalid-key"
		}
		return must(isValid, err)
	},
	"/sign": func(r *piko.Request) any {
		var c struct{ Alg, PKCS8 string }
		must(0, json.Unmarshal([]byte(r.Header("x-case")), &c))
		encode := base64.RawURLEncoding.EncodeToString
		data := encode(fmt.Appendf(nil, `{"alg":%q}`, c.Alg)) + "." + encode([]byte(`{"sub":"alice"}`))
		signature, err := piko.Sign(c.Alg, []byte(c.PKCS8), []byte(data))
		if errors.Is(err, piko.ErrInvalidKey) {
			return "refused"
		}
		return data + "." + encode(must(signature, err))
	},
	"/cipher": func(r *piko.Request) any {
		var c struct {
			Alg                   string
			Key, Nonce, AAD, Data []byte
		}
		must(0, json.Unmarshal([]byte(r.Header("x-case")), &c))
		cipher := piko.Encrypt
		if r.Header("x-way") == "decrypt" {
			cipher = piko.Decrypt
		}
		output, err := cipher(c.Alg, c.Key, c.Nonce, c.AAD, c.Data)
		switch {
		case errors.Is(err, piko.ErrNotAuthentic):
			return "not-authentic"
		case errors.Is(err, piko.ErrInvalidKey):
			return "invalid-key"
		case errors.Is(err, piko.ErrUnsupportedAlgorithm):
			return "unsupported-algorithm"
		}
		return must(output, err)
	},
	"/token":        func(r *piko.Request) any { return r.Token() },
	"/upstream-ids": func(r *piko.Request) any { return piko.UpstreamIDs(r.Endpoint()) },
	"/errors": func(r *piko.Request) any {
		_, fetchErr := piko.Fetch("none", piko.FetchRequest{})
		return []string{r.SetHeader("x-a", "secret\n").Error(), r.Retry(true).Error(), fetchErr.Error()}
	},
	"/library": func(*piko.Request) any {
		garbage = make([]byte, 256<<10)
		var claims struct{ Sub string }
		must(0, json.Unmarshal([]byte(`{"sub": "alice"}`), &claims))
		mac := hmac.New(sha256.New, piko.Secret("key"))
		return []any{claims.Sub, digestPattern.MatchString(hex.EncodeToString(mac.Sum(nil)))}
	},
	"/request": func(r *piko.Request) any {
		return []any{
			r.Method(), r.PathWithQuery(), r.Authority(), r.Scheme(), r.ClientIP(), r.Protocol(), r.Endpoint(),
			r.Header("X-A"), r.HeaderValues("x-a"), r.Headers().Get("x-a") != "",
			r.Tenant()+r.SNI() == "" && r.Claims() == nil && r.ClientCertificate() == nil,
			errors.Is(r.SetHeader("host", "a"), piko.ErrForbidden),
		}
	},
	"/node": func(*piko.Request) any {
		piko.AddMetric("probed", 2)
		file := must(piko.ReadFile("data"))
		end := string(file[len(file)-3:])
		return []any{len(piko.Secret("key")), len(file), end, piko.Endpoints("ap", 10), piko.Upstreams("app")}
	},
	"/store": func(*piko.Request) any {
		cache, kv := piko.Cache, piko.KV
		cache.Set("a", []byte("cached"), time.Minute)
		must(0, kv.Set("a", []byte("stored"), 0))
		_, err := kv.Increment("a", 1, 0)
		values := []any{
			string(cache.Get("a")), string(must(kv.Get("a"))), must(kv.SetIfAbsent("a", nil, 0)),
			must(kv.SetIfAbsent("b", nil, time.Minute)), errors.Is(err, piko.ErrNotACounter),
		}
		cache.Delete("a")
		must(0, kv.Delete("a"))
		total, reset, err := piko.Count("c", 3, time.Minute)
		isDeleted := cache.Get("a") == nil && must(kv.Get("a")) == nil
		return append(values, isDeleted, must(kv.Increment("n", -2, 0)), must(total, err), reset <= time.Minute)
	},
	"/fetch": func(*piko.Request) any {
		must(0, piko.FetchDetached("users", piko.FetchRequest{Path: "/detached"}))
		resp := must(piko.Fetch("users", piko.FetchRequest{
			Method: "POST", Path: "/echo", Headers: piko.Headers{{Name: "x-a", Value: "b"}}, Body: []byte("ping"),
		}))
		_, err := piko.Fetch("none", piko.FetchRequest{})
		isUnknown := errors.Is(err, piko.ErrUnknownBackend)
		return []any{resp.Status, resp.Headers.Get("X-Service"), json.RawMessage(resp.Body), isUnknown}
	},
}

// upper holds back the last byte of each chunk, and reports the size of the body in a trailer.
func upper() piko.Transform {
	var held []byte
	size := 0
	return func(r *piko.Request, chunk piko.Chunk) ([]byte, error) {
		size += len(chunk.Data)
		data := bytes.ToUpper(append(held, chunk.Data...))
		switch {
		case r.Path() == "/finish":
			return []byte("finished"), chunk.Finish()
		case r.Path() == "/abort":
			return nil, errors.New("probe aborts")
		case chunk.End:
			summary := fmt.Sprintf("%d %d", size, len(chunk.Trailers()))
			return data, errors.Join(chunk.SetTrailer("x-size", summary), chunk.RemoveTrailer("x-old"))
		}
		cut := max(len(data)-1, 0)
		held = bytes.Clone(data[cut:])
		return data[:cut], nil
	}
}

func onAuthenticate(r *piko.Request) (piko.Authentication, error) {
	must(0, r.SetHeader("x-a", "authenticated"))
	switch r.Header("x-way") {
	case "allow":
		return piko.AllowAs(map[string]any{"sub": "ada", "groups": []string{"staff", "ops"}}), nil
	case "challenge":
		return piko.Skip("Probe"), nil
	case "deny":
		headers := piko.Headers{{Name: "x-reason", Value: "probe"}}
		return piko.DenyWith(piko.Response{Status: 402, Headers: headers, Body: []byte("denied")}), nil
	case "invalid":
		return piko.AllowAs(map[string]any{"sub": func() {}}), nil
	}
	return piko.Skip(""), nil
}

func onRequest(r *piko.Request) (piko.Verdict, error) {
	if probe := probes[r.Path()]; probe != nil {
		return piko.Respond(200, string(must(json.Marshal(probe(r))))), nil
	}
	must(0, r.SetState("path", []byte(r.Path())))
	switch r.Path() {
	case "/upstream":
		err := r.SetUpstream(r.Header("x-upstream"), r.Header("x-way") == "strict")
		if errors.Is(err, piko.ErrInvalidValue) {
			return piko.Respond(400, "invalid-value"), nil
		}
		return piko.Next, err
	case "/upload":
		return piko.ReadBody, nil
	case "/upload-start":
		return r.ReadStartOfBody()
	case "/upload-stream":
		return piko.Next, r.TransformBody(upper())
	case "/edit":
		return piko.Next, errors.Join(
			r.SetMethod("PUT"), r.SetPathWithQuery("/edited?a=b"), r.SetEndpoint("missing"),
			r.SetFallbacks([]string{"gone", "app"}, false), r.SetHeader("x-a", "one"), r.AddHeader("x-a", "two"),
			r.SetResponseHeader("x-early", "one"), r.AddResponseHeader("x-early", "two"),
			r.SetLogField("probe", "field-value"),
		)
	}
	return piko.Next, nil
}

func onResponse(r *piko.Request, resp *piko.ResponseHead) (piko.Verdict, error) {
	switch string(r.State("path")) {
	case "/upstream":
		return piko.Next, resp.SetHeader("x-upstream", resp.Upstream())
	case "/download":
		return piko.ReadBody, nil
	case "/download-start":
		return resp.ReadStartOfBody()
	case "/download-stream", "/finish", "/abort":
		return piko.Next, resp.TransformBody(upper())
	case "/observe":
		return piko.ObserveBody, nil
	case "/edit":
		return piko.Next, errors.Join(
			resp.SetStatus(resp.Status()+1), resp.SetHeader("x-late", resp.Endpoint()+" "+resp.Header("x-service")),
			resp.RemoveHeader("x-service"),
		)
	}
	return piko.Next, nil
}

func init() {
	piko.Register(piko.Plugin{
		OnAuthenticate:              onAuthenticate,
		AuthenticateReplacesRequest: true,
		OnRequest:                   onRequest,
		OnRequestBody: func(r *piko.Request, body []byte) (piko.Verdict, error) {
			if r.IsBodyPartial() {
				return piko.Next, r.SetBody(fmt.Appendf(nil, "%d,", len(body)))
			}
			return piko.Next, r.SetBody(bytes.ToUpper(body))
		},
		OnResponse: onResponse,
		OnResponseBody: func(_ *piko.Request, resp *piko.ResponseHead, body []byte) (piko.Verdict, error) {
			if resp.IsBodyPartial() {
				return piko.Next, resp.SetBody(fmt.Appendf(nil, "%d,", len(body)))
			}
			return piko.Next, resp.SetBody(fmt.Appendf(nil, "%t replaced", len(body) > 0))
		},
		OnResponseChunk: func(r *piko.Request, _ []byte, end bool) error {
			if end {
				piko.Logf(piko.LevelInfo, "observed %s", r.Path())
			}
			return nil
		},
		OnComplete: func(r *piko.Request, c piko.Completion) error {
			if r.Path() == "/upload" {
				piko.Logf(piko.LevelInfo, "completed %d %d", c.Status, c.BytesIn)
			}
			return nil
		},
		OnListen: func(l piko.Listener) (piko.Admission, error) {
			piko.Logf(piko.LevelInfo, "listener %s %s %s", l.Endpoint, l.Protocol, l.AgentIP)
			if l.Endpoint == "denied" {
				return piko.Deny("probe denies"), nil
			}
			return piko.Allow, nil
		},
		OnConnect: func(conn *piko.Request) (piko.Admission, error) {
			return piko.Deny("probe denies " + string(conn.Protocol())), nil
		},
		OnLocalResponse: func(r *piko.Request, resp *piko.ResponseHead, body []byte) error {
			if r.Path() != "/local" {
				return nil
			}
			return resp.SetBody(fmt.Appendf(nil, "%s %t", resp.ErrorCode(), len(body) > 0))
		},
		OnUnload: func() error {
			piko.Logf(piko.LevelInfo, "probe unloaded")
			return nil
		},
		OnTick: func() error {
			piko.Logf(piko.LevelInfo, "ticked")
			return nil
		},
	})
}

func main() {}
