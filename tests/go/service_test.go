// Services behind the tunnels, and the clients that reach them.

package pikotest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/gorilla/websocket"

	"pikotest/client"
)

const greeting = "220 ready\r\n"

// service responds with its name. /slow and /events wait for the test, so that no test depends on timing.
type service struct {
	*http.ServeMux
	arrived, release chan struct{}
}

func newService(name string) *service {
	s := &service{http.NewServeMux(), make(chan struct{}, 8), make(chan struct{}, 8)}
	wait := func(r *http.Request) {
		select {
		case <-s.release:
		case <-r.Context().Done():
		}
	}
	s.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, name) })
	s.HandleFunc("/echo/", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Header().Set("X-Request", strings.Join([]string{r.Method, r.Host, r.RequestURI}, " "))
		w.Header().Set("X-Authorization", r.Header.Get("Authorization"))
		w.Write(body)
	})
	s.HandleFunc("/count", func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		length, err := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, length, err)
	})
	s.HandleFunc("/slow", func(w http.ResponseWriter, r *http.Request) {
		s.arrived <- struct{}{}
		wait(r)
		io.WriteString(w, name)
	})
	s.HandleFunc("/events", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(w, "data: 1\n\n")
		w.(http.Flusher).Flush()
		wait(r)
		io.WriteString(w, "data: 2\n\n")
	})
	s.HandleFunc("/socket", func(w http.ResponseWriter, r *http.Request) {
		socket, err := (&websocket.Upgrader{}).Upgrade(w, r, nil)
		if err != nil {
			return
		}
		defer socket.Close()
		for {
			kind, message, err := socket.ReadMessage()
			if err != nil || socket.WriteMessage(kind, message) != nil {
				return
			}
		}
	})
	return s
}

func serveHTTP(listener net.Listener, name string) *service {
	s := newService(name)
	go http.Serve(listener, s)
	return s
}

// serveTCP greets each client and then echoes. The channel reports connections that have ended.
func serveTCP(listener net.Listener) <-chan struct{} {
	ended := make(chan struct{}, 1024)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				io.WriteString(conn, greeting)
				io.Copy(conn, conn)
				ended <- struct{}{}
			}()
		}
	}()
	return ended
}

func listenLocally(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { listener.Close() })
	return listener
}

func (n *node) agent(token string) *client.Upstream {
	return &client.Upstream{URL: n.upstream, Token: token, TLSConfig: n.tls}
}

func listen(t *testing.T, upstream *client.Upstream, endpoint string) client.Listener {
	t.Helper()
	listener, err := upstream.Listen(bounded(t), endpoint)
	check(t, err)
	t.Cleanup(func() { listener.Close() })
	return listener
}

// route is how a client reaches an endpoint.
type route struct {
	node     *node
	endpoint string
	token    string
	// domain defaults to example.com. It is only sent in the Host header.
	domain string
}

func (n *node) route(endpoint string) route { return route{node: n, endpoint: endpoint} }

func (r route) host() string {
	if r.domain == "" {
		return r.endpoint + ".example.com"
	}
	return r.endpoint + "." + r.domain
}

func (r route) send(method, path string, body io.Reader) (*http.Response, error) {
	request, err := http.NewRequest(method, r.node.proxy.String()+path, body)
	if err != nil {
		return nil, err
	}
	request.Host = r.host()
	if r.token != "" {
		request.Header.Set("Authorization", "Bearer "+r.token)
	}
	transport := &http.Transport{TLSClientConfig: r.node.tls, DisableKeepAlives: true}
	return (&http.Client{Transport: transport, Timeout: timeout}).Do(request)
}

// expect returns an error unless the response has this status, and its body contains text.
func (r route) expect(method, path string, status int, text string) error {
	response, err := r.send(method, path, nil)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && (response.StatusCode != status || !strings.Contains(string(body), text)) {
		err = fmt.Errorf("%s %s%s: got %d %q, expected %d %q", method, r.host(), path, response.StatusCode, body, status, text)
	}
	return err
}

// await waits until the service of this name responds. Routes reach other nodes asynchronously.
func (r route) await(t *testing.T, name string) {
	t.Helper()
	eventually(t, func() error { return r.expect("GET", "/", 200, name) })
}

// begin starts a POST, which no node may repeat, and returns once the service has it.
func (r route) begin(t *testing.T, s *service, name string) <-chan error {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- r.expect("POST", "/slow", 200, name) }()
	receive(t, s.arrived)
	return done
}

func (r route) dial() (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	dialer := client.Dialer{URL: r.node.proxy, Token: r.token, TLSConfig: r.node.tls}
	return dialer.Dial(ctx, r.endpoint)
}

func expectError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got the error %v, expected %q", err, text)
	}
}
