// API keys as a method of access.any_of, so that scripts can use an endpoint that people reach through a login.
package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"

	"piko"
)

const (
	keyHeader = "x-api-key"
	challenge = `ApiKey header="` + keyHeader + `"`
)

// key is an item of config.keys. It holds only a digest, so the node's file reveals no key.
type key struct {
	SHA256 string   `json:"sha256"`
	User   string   `json:"user"`
	Groups []string `json:"groups"`
}

// The time of a lookup by digest reveals nothing about a key.
var keys = map[[sha256.Size]byte]key{}

func init() { piko.Register(piko.Plugin{Init: configure, OnAuthenticate: onAuthenticate}) }

func main() {}

func configure(text []byte) error {
	var config struct {
		Keys []key `json:"keys"`
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&config); err != nil && len(text) > 0 {
		return err
	}
	if len(config.Keys) == 0 {
		return errors.New("keys: expected a list of items with sha256 and user")
	}
	for i, item := range config.Keys {
		digest, err := hex.DecodeString(item.SHA256)
		if err != nil || len(digest) != sha256.Size {
			return fmt.Errorf("keys[%d].sha256: expected 64 hexadecimal digits", i)
		}
		if item.User == "" {
			return fmt.Errorf("keys[%d].user: is required", i)
		}
		if _, isRepeated := keys[[sha256.Size]byte(digest)]; isRepeated {
			return fmt.Errorf("keys[%d].sha256: an earlier item has the same key", i)
		}
		keys[[sha256.Size]byte(digest)] = item
	}
	return nil
}

func onAuthenticate(req *piko.Request) (piko.Authentication, error) {
	value := req.Header(keyHeader)
	if value == "" {
		// The login decides, and redirects a browser that has no session.
		return piko.Skip(challenge), nil
	}
	item, isKnown := keys[sha256.Sum256([]byte(value))]
	if !isKnown {
		headers := piko.Headers{
			{Name: "www-authenticate", Value: challenge},
			{Name: "content-type", Value: "text/plain; charset=utf-8"},
		}
		return piko.DenyWith(piko.Response{Status: 401, Headers: headers, Body: []byte("invalid API key\n")}), nil
	}
	claims := map[string]any{"sub": item.User}
	if len(item.Groups) > 0 {
		claims["groups"] = item.Groups
	}
	return piko.AllowAs(claims), req.RemoveHeader(keyHeader)
}
