// Tokens and tenants, with the messages that Go programs see.

package pikotest

import (
	"crypto"
	"crypto/hmac"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"pikotest/client"
)

const (
	secret      = "a-secret-of-at-least-thirty-two-bytes"
	otherSecret = "another-secret-of-at-least-thirty-two-bytes"
)

// sign makes a token as Piko's claims type encodes it: without endpoints, the list is null.
func sign(algorithm string, signature func([]byte) []byte, lifetime time.Duration, endpoints []string) string {
	encode := base64.RawURLEncoding.EncodeToString
	header, _ := json.Marshal(map[string]any{"alg": algorithm, "typ": "JWT"})
	claims, _ := json.Marshal(map[string]any{
		"exp":  time.Now().Add(lifetime).Unix(),
		"piko": map[string]any{"endpoints": endpoints},
	})
	input := encode(header) + "." + encode(claims)
	return input + "." + encode(signature([]byte(input)))
}

func hs256(key string) func([]byte) []byte {
	return func(input []byte) []byte {
		mac := hmac.New(sha256.New, []byte(key))
		mac.Write(input)
		return mac.Sum(nil)
	}
}

func token(key string, endpoints ...string) string {
	return sign("HS256", hs256(key), time.Hour, endpoints)
}

const notPermitted = "401: endpoint not permitted"

func expectRefusal(t *testing.T, upstream *client.Upstream, endpoint, message string) {
	t.Helper()
	_, err := upstream.Listen(bounded(t), endpoint)
	expectError(t, err, "connect: "+message)
}

func TestTokens(t *testing.T) {
	t.Parallel()
	local, remote := startCluster(t, fmt.Sprintf("proxy: {auth: {hmac_secret_key: %[1]s}}\nupstream: {auth: {hmac_secret_key: %[1]s}}", secret))
	valid := token(secret, "web", "mail")
	serveHTTP(listen(t, local.agent(valid), "web"), "hello")
	ended := serveTCP(listen(t, local.agent(valid), "mail"))
	refusals := map[string]string{
		"":                         "401: missing authorization",
		token(otherSecret, "mail"): "401: invalid token",
		sign("HS256", hs256(secret), -time.Hour, []string{"mail"}): "401: expired token",
		token(secret, "other"): notPermitted,
	}
	if !onGoServer {
		refusals[token(secret)] = notPermitted
	}
	throughEach(t, local, remote, func(t *testing.T, n *node) {
		route{node: n, endpoint: "web", token: valid}.await(t, "hello")
		checkTCP(t, route{node: n, endpoint: "mail", token: valid}.dial, ended)
		for refused, message := range refusals {
			expectRefusal(t, n.agent(refused), "mail", message)
			_, err := route{node: n, endpoint: "mail", token: refused}.dial()
			if message == notPermitted && !onGoServer {
				message = "403: endpoint not permitted"
			}
			expectError(t, err, message)
		}
	})
}

func TestTenants(t *testing.T) {
	t.Parallel()
	config := fmt.Sprintf("upstream: {tenants: [{id: acme, auth: {hmac_secret_key: %s}}, {id: globex, auth: {hmac_secret_key: %s}}]}\n", secret, otherSecret)
	if !onGoServer {
		config += "proxy: {tenants: {acme: {domains: [acme.example.com]}, globex: {domains: [globex.example.com]}}}"
	}
	local, remote := startCluster(t, config)
	agent := func(tenant, key string) *client.Upstream {
		return &client.Upstream{URL: local.upstream, TenantID: tenant, Token: token(key, "shop")}
	}
	expectRefusal(t, agent("", secret), "shop", "401: unknown tenant")
	expectRefusal(t, agent("initech", secret), "shop", "401: unknown tenant")
	expectRefusal(t, agent("globex", secret), "shop", "401: invalid token")
	serveHTTP(listen(t, agent("acme", secret), "shop"), "acme's shop")
	serveHTTP(listen(t, agent("globex", otherSecret), "shop"), "globex's shop")

	throughEach(t, local, remote, func(t *testing.T, n *node) {
		skipOnGoServer(t, "shares endpoint names between tenants")
		for _, tenant := range []string{"acme", "globex"} {
			shop := route{node: n, endpoint: "shop", domain: tenant + ".example.com"}
			shop.await(t, tenant)
			for range 4 {
				check(t, shop.expect("GET", "/", 200, tenant))
			}
		}
		check(t, n.route("shop").expect("GET", "/", 502, "no available upstreams"))
	})
}

// The settings of docs/guides/migrate-from-piko.md, for tokens without endpoints or a tenant, signed with weak keys.
func TestUnchangedDeployment(t *testing.T) {
	t.Parallel()
	skipOnGoServer(t, "needs none of these settings")
	key, err := rsa.GenerateKey(rand.Reader, 1024)
	check(t, err)
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	check(t, err)
	n := startNode(t, fmt.Sprintf(`
upstream:
  tenants:
    - {id: acme, auth: {rsa_public_key: %q, allow_weak_keys: true, allow_all_endpoints: true}}
proxy:
  tenants:
    acme:
      domains: [example.com]
      auth: {hmac_secret_key: short, allow_weak_keys: true, allow_all_endpoints: true, forward_authorization: true}
`, encodePEM("PUBLIC KEY", public)))
	rs256 := func(input []byte) []byte {
		digest := sha256.Sum256(input)
		signature, err := rsa.SignPKCS1v15(nil, key, crypto.SHA256, digest[:])
		check(t, err)
		return signature
	}
	agent := &client.Upstream{URL: n.upstream, TenantID: "acme", Token: sign("RS256", rs256, time.Hour, nil)}
	serveHTTP(listen(t, agent, "web"), "hello")
	web := route{node: n, endpoint: "web", token: token("short")}
	web.await(t, "hello")
	response, err := web.send("GET", "/echo/", nil)
	check(t, err)
	response.Body.Close()
	if response.Header.Get("X-Authorization") != "Bearer "+web.token {
		t.Error("the service did not get the client's token")
	}
	web.token = token("wrong")
	check(t, web.expect("GET", "/", 401, "invalid token"))
	eventually(t, func() error {
		for _, section := range []string{"upstream.tenants[0]", "proxy.tenants.acme"} {
			if !strings.Contains(n.output(), section+".auth.allow_weak_keys") {
				return fmt.Errorf("no warning about %s", section)
			}
		}
		return nil
	})
}
