// A Piko plugin that responds to /hello, and asks a backend who is behind a request's token.
package main

import (
	"encoding/json"
	"errors"
	"fmt"

	"piko"
)

var config = struct {
	Greeting string `json:"greeting"`
}{Greeting: "hello"}

func init() {
	piko.Register(piko.Plugin{Init: configure, OnRequest: onRequest})
}

// Go requires main, but a node never calls it.
func main() {}

func configure(text []byte) error {
	if len(text) == 0 {
		return nil
	}
	return json.Unmarshal(text, &config)
}

func onRequest(req *piko.Request) (piko.Verdict, error) {
	if req.Path() == "/hello" {
		return piko.Respond(200, config.Greeting+" from {{name}}\n"), nil
	}
	// Only this plugin may name the user.
	err := errors.Join(req.RemoveHeader("x-user"), req.SetHeader("x-plugin", "{{name}}"))
	token := req.Header("authorization")
	if err != nil || token == "" {
		return piko.Next, err
	}

	headers := piko.Headers{{Name: "authorization", Value: token}}
	resp, err := piko.Fetch("users", piko.FetchRequest{Path: "/whoami", Headers: headers})
	switch {
	case err != nil:
		return piko.Next, fmt.Errorf("fetch users: %w", err)
	case resp.Status == 401:
		return piko.Respond(401, "invalid token\n"), nil
	case resp.Status != 200:
		return piko.Next, fmt.Errorf("users responded with %d", resp.Status)
	}
	var user struct{ Name string }
	if err := json.Unmarshal(resp.Body, &user); err != nil {
		return piko.Next, err
	}
	piko.Logf(piko.LevelInfo, "authenticated %s", user.Name)
	return piko.Next, req.SetHeader("x-user", user.Name)
}
