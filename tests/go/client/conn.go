// Package client is a stand-in for github.com/andydunstall/piko/client, for tests that cannot download that module.
//
// It has the part of the API that the tests and the guide use, and the same WebSocket and yamux libraries. Its
// listeners reconnect, as in v0.8.1, and close gracefully, as in v0.9.0.
package client

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/gorilla/websocket"
)

// Dialer opens TCP connections to endpoints through the proxy port.
type Dialer struct {
	URL       *url.URL
	Token     string
	TLSConfig *tls.Config
}

// Dial connects to an endpoint.
func (d *Dialer) Dial(ctx context.Context, endpoint string) (net.Conn, error) {
	return dial(ctx, d.URL.JoinPath("_piko/v1/tcp", endpoint), d.TLSConfig, d.Token, "")
}

// refusal is a response to the handshake other than 101.
type refusal struct {
	status  int
	Message string `json:"error"`
}

func (r *refusal) Error() string { return fmt.Sprintf("%d: %s", r.status, r.Message) }

func (r *refusal) retryable() bool {
	return slices.Contains([]int{408, 429, 500, 502, 503, 504}, r.status)
}

func dial(ctx context.Context, target *url.URL, config *tls.Config, token, tenant string) (net.Conn, error) {
	header := http.Header{}
	if token != "" {
		header.Set("Authorization", "Bearer "+token)
	}
	if tenant != "" {
		header.Set("X-Piko-Tenant-Id", tenant)
	}
	dialer := websocket.Dialer{TLSClientConfig: config}
	socket, response, err := dialer.DialContext(ctx, "ws"+strings.TrimPrefix(target.String(), "http"), header)
	if err == nil {
		return &conn{Conn: socket.NetConn(), socket: socket, message: http.NoBody}, nil
	}
	if response == nil {
		return nil, err
	}
	refused := &refusal{status: response.StatusCode, Message: err.Error()}
	if strings.HasPrefix(response.Header.Get("Content-Type"), "application/json") {
		_ = json.NewDecoder(response.Body).Decode(refused)
	}
	return nil, refused
}

// conn is a byte stream in binary messages, one per write. It closes without a close frame, as Piko's does.
type conn struct {
	net.Conn
	socket  *websocket.Conn
	message io.Reader
}

func (c *conn) Read(buffer []byte) (int, error) {
	for {
		n, err := c.message.Read(buffer)
		if err != io.EOF {
			return n, err
		}
		if n > 0 {
			return n, nil
		}
		kind, next, err := c.socket.NextReader()
		if err != nil {
			return 0, err
		}
		if kind != websocket.BinaryMessage {
			return 0, fmt.Errorf("received a message of type %d", kind)
		}
		c.message = next
	}
}

func (c *conn) Write(data []byte) (int, error) {
	if err := c.socket.WriteMessage(websocket.BinaryMessage, data); err != nil {
		return 0, err
	}
	return len(data), nil
}
