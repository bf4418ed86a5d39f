// HTTP, WebSocket, SSE and TCP through one node and two.

package pikotest

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

// payload is four times the yamux window, so that both sides must send window updates.
func payload() []byte {
	data := make([]byte, 1<<20)
	rand.Read(data)
	return data
}

func expectBytes(t *testing.T, from io.Reader, expected []byte) {
	t.Helper()
	actual := make([]byte, len(expected))
	_, err := io.ReadFull(from, actual)
	check(t, err)
	if !bytes.Equal(actual, expected) {
		t.Fatalf("got %.40q, expected %.40q", actual, expected)
	}
}

func checkHTTP(t *testing.T, r route, s *service, name string) {
	r.await(t, name)
	t.Run("bodies", func(t *testing.T) {
		data, path := payload(), "/echo/a%2Fb?c=d&e"
		// A reader of unknown length is sent in chunks.
		for _, body := range []io.Reader{bytes.NewReader(data), io.MultiReader(bytes.NewReader(data))} {
			response, err := r.send("PUT", path, body)
			check(t, err)
			defer response.Body.Close()
			expectBytes(t, response.Body, data)
			if seen := response.Header.Get("X-Request"); seen != "PUT "+r.host()+" "+path {
				t.Errorf("the service saw %q", seen)
			}
		}
	})
	t.Run("concurrent requests", func(t *testing.T) {
		results := make(chan error, 32)
		for range cap(results) {
			go func() { results <- r.expect("POST", "/", 200, name) }()
		}
		for range cap(results) {
			check(t, receive(t, results))
		}
	})
	t.Run("SSE", func(t *testing.T) {
		response, err := r.send("GET", "/events", nil)
		check(t, err)
		defer response.Body.Close()
		expectBytes(t, response.Body, []byte("data: 1\n\n"))
		s.release <- struct{}{}
		expectBytes(t, response.Body, []byte("data: 2\n\n"))
	})
	t.Run("WebSocket", func(t *testing.T) {
		dialer := websocket.Dialer{TLSClientConfig: r.node.tls}
		target := strings.Replace(r.node.proxy.String(), "http", "ws", 1) + "/socket"
		socket, _, err := dialer.DialContext(bounded(t), target, http.Header{"X-Piko-Endpoint": {r.endpoint}})
		check(t, err)
		defer socket.Close()
		socket.NetConn().SetDeadline(time.Now().Add(timeout))
		for kind, sent := range map[int][]byte{websocket.TextMessage: []byte("hello"), websocket.BinaryMessage: payload()} {
			check(t, socket.WriteMessage(kind, sent))
			echoedKind, echoed, err := socket.ReadMessage()
			check(t, err)
			if echoedKind != kind || !bytes.Equal(echoed, sent) {
				t.Errorf("a message of type %d changed", kind)
			}
		}
	})
}

// checkTCP expects the service of serveTCP, which speaks first.
func checkTCP(t *testing.T, dial func() (net.Conn, error), ended <-chan struct{}) {
	var conn net.Conn
	eventually(t, func() (err error) {
		conn, err = dial()
		return err
	})
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(timeout))
	expectBytes(t, conn, []byte(greeting))
	data := payload()
	go conn.Write(data)
	expectBytes(t, conn, data)
	conn.Close()
	receive(t, ended)
}

// throughEach runs a check against the node that has the tunnel, and against one that relays to it.
func throughEach(t *testing.T, local, remote *node, run func(*testing.T, *node)) {
	t.Run("one node", func(t *testing.T) { run(t, local) })
	t.Run("two nodes", func(t *testing.T) { run(t, remote) })
}

func TestListen(t *testing.T) {
	t.Parallel()
	local, remote := startCluster(t, "")
	web := serveHTTP(listen(t, local.agent(""), "web"), "hello")
	ended := serveTCP(listen(t, local.agent(""), "mail"))
	throughEach(t, local, remote, func(t *testing.T, n *node) {
		checkHTTP(t, n.route("web"), web, "hello")
		checkTCP(t, n.route("mail").dial, ended)
		_, err := n.route("missing").dial()
		expectError(t, err, "502: no available upstreams")
	})
}

func TestListenAndForward(t *testing.T) {
	t.Parallel()
	local, remote := startCluster(t, "")
	webPort, mailPort := listenLocally(t), listenLocally(t)
	web, ended := serveHTTP(webPort, "hello"), serveTCP(mailPort)
	for endpoint, port := range map[string]net.Listener{"web": webPort, "mail": mailPort} {
		forwarder, err := local.agent("").ListenAndForward(t.Context(), endpoint, port.Addr().String())
		check(t, err)
		defer forwarder.Close()
	}
	throughEach(t, local, remote, func(t *testing.T, n *node) {
		checkHTTP(t, n.route("web"), web, "hello")
		checkTCP(t, n.route("mail").dial, ended)
	})
}

func TestTLS(t *testing.T) {
	t.Parallel()
	n, _ := startTLSNode(t)
	checkHTTP(t, n.route("web"), serveHTTP(listen(t, n.agent(""), "web"), "hello"), "hello")
	checkTCP(t, n.route("mail").dial, serveTCP(listen(t, n.agent(""), "mail")))

	n.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	_, err := n.route("mail").dial()
	expectError(t, err, "certificate signed by unknown authority")
}

// startTLSNode also returns the path of the node's self-signed certificate.
func startTLSNode(t *testing.T) (*node, string) {
	// httptest has a certificate for 127.0.0.1.
	donor := httptest.NewTLSServer(nil)
	donor.Close()
	key, err := x509.MarshalPKCS8PrivateKey(donor.TLS.Certificates[0].PrivateKey)
	check(t, err)
	certFile := writeFile(t, "cert.pem", encodePEM("CERTIFICATE", donor.Certificate().Raw))
	keyFile := writeFile(t, "key.pem", encodePEM("PRIVATE KEY", key))
	n := startNode(t, "", "--proxy.tls.cert="+certFile, "--proxy.tls.key="+keyFile,
		"--upstream.tls.cert="+certFile, "--upstream.tls.key="+keyFile)
	n.proxy.Scheme, n.upstream.Scheme = "https", "https"
	n.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	n.tls.RootCAs.AddCert(donor.Certificate())
	return n, certFile
}

func encodePEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

func TestHTTPPoliciesExcludeTCP(t *testing.T) {
	t.Parallel()
	skipOnGoServer(t, "has no policies")
	local, remote := startCluster(t, "proxy: {endpoints: {web: {max_body: 1KiB}, mail: {protocol: tcp}}}")
	serveHTTP(listen(t, local.agent(""), "web"), "hello")
	ended := serveTCP(listen(t, local.agent(""), "mail"))
	throughEach(t, local, remote, func(t *testing.T, n *node) {
		n.route("web").await(t, "hello")
		_, err := n.route("web").dial()
		expectError(t, err, "400: ")
		checkTCP(t, n.route("mail").dial, ended)
		check(t, n.route("mail").expect("GET", "/", 400, "endpoint_not_http"))
	})
}

// On a persistent connection, Go's server discards the request body when the response starts.
func TestBodyOutlivesTheResponseHead(t *testing.T) {
	t.Parallel()
	n := startNode(t, "")
	serveHTTP(listen(t, n.agent(""), "web"), "hello")
	n.route("web").await(t, "hello")
	for _, body := range []io.Reader{strings.NewReader("body"), io.MultiReader(strings.NewReader("body"))} {
		response, err := n.route("web").send("POST", "/count", body)
		check(t, err)
		defer response.Body.Close()
		expectBytes(t, response.Body, []byte("4 <nil>"))
	}
}

// The dialer sends one message of any size per write, and closes without a close frame.
func TestDialerWritesAndCloses(t *testing.T) {
	t.Parallel()
	local, remote := startCluster(t, "")
	listener := listen(t, local.agent(""), "sink")
	throughEach(t, local, remote, func(t *testing.T, n *node) {
		conn, data := dialEventually(t, n.route("sink")), bytes.Repeat(payload(), 3)
		go func() {
			conn.Write(data)
			conn.Close()
		}()
		served, err := listener.Accept()
		check(t, err)
		defer served.Close()
		served.SetDeadline(time.Now().Add(timeout))
		received, err := io.ReadAll(served)
		check(t, err)
		if !bytes.Equal(received, data) {
			t.Errorf("got %d of %d bytes", len(received), len(data))
		}
	})
}

func TestUploadFailsAfterTheServiceCloses(t *testing.T) {
	t.Parallel()
	skipOnGoServer(t, "has no raw TCP upgrade")
	n := startNode(t, "")
	listener := listen(t, n.agent(""), "sink")
	go func() {
		if served, err := listener.Accept(); err == nil {
			served.Close()
		}
	}()
	conn, err := net.Dial("tcp", n.proxy.Host)
	check(t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(timeout))
	io.WriteString(conn, "GET /_piko/v1/tcp/sink HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: piko-tcp\r\n\r\n")
	expectBytes(t, conn, []byte("HTTP/1.1 101"))
	for data := payload(); err == nil; {
		_, err = conn.Write(data)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the upload blocks")
	}
}

func dialEventually(t *testing.T, r route) (conn net.Conn) {
	eventually(t, func() (err error) {
		conn, err = r.dial()
		return err
	})
	return conn
}
