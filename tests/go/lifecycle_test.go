// Reconnects, graceful close and drain.

package pikotest

import (
	"errors"
	"os"
	"testing"
)

func TestReconnect(t *testing.T) {
	t.Parallel()
	if os.Getenv("GO_PIKO_CLIENT") == "v0.9.0" {
		t.Skip("this version of the client does not reconnect")
	}
	n := startNode(t, "")
	serveHTTP(listen(t, n.agent(""), "web"), "hello")
	n.route("web").await(t, "hello")

	n.terminate()
	n.expectExit(t, 0)
	n.run(t)
	n.route("web").await(t, "hello")

	n.kill()
	n.run(t)
	n.route("web").await(t, "hello")
}

func TestClosedForwarderIsUnregistered(t *testing.T) {
	t.Parallel()
	n, port := startNode(t, ""), listenLocally(t)
	serveHTTP(port, "hello")
	forwarder, err := n.agent("").ListenAndForward(t.Context(), "web", port.Addr().String())
	check(t, err)
	n.route("web").await(t, "hello")
	check(t, forwarder.Close())
	eventually(t, func() error { return n.route("web").expect("GET", "/", 502, "no available upstreams") })
}

// The node must not close an idle tunnel while Close is still in progress.
func TestCloseSucceeds(t *testing.T) {
	t.Parallel()
	n := startNode(t, "")
	for range 100 {
		check(t, listen(t, n.agent(""), "web").Close())
	}
}

func TestGracefulClose(t *testing.T) {
	t.Parallel()
	n := startNode(t, "")
	web := n.route("web")
	listener := listen(t, n.agent(""), "web")
	graceful, ok := listener.(interface{ Shutdown() error })
	if !ok {
		t.Skip("this version of the client has no graceful close")
	}
	old := serveHTTP(listener, "old")
	web.await(t, "old")
	inFlight := web.begin(t, old, "old")
	serveHTTP(listen(t, n.agent(""), "web"), "new")

	check(t, listener.Close())
	onlyNew := func() (err error) {
		for range 8 {
			err = errors.Join(err, web.expect("POST", "/", 200, "new"))
		}
		return err
	}
	eventually(t, onlyNew)
	old.release <- struct{}{}
	check(t, receive(t, inFlight))
	graceful.Shutdown()
	check(t, onlyNew())
}

func TestDrain(t *testing.T) {
	t.Parallel()
	local, remote := startCluster(t, "")
	checkDrain(t, local, remote, serveHTTP(listen(t, local.agent(""), "web"), "hello"))
}

// checkDrain stops the node that has the tunnel of "web", with requests in flight through both nodes.
func checkDrain(t *testing.T, local, remote *node, web *service) {
	skipOnGoServer(t, "aborts requests when it stops")
	local.route("web").await(t, "hello")
	remote.route("web").await(t, "hello")
	direct, relayed := local.route("web").begin(t, web, "hello"), remote.route("web").begin(t, web, "hello")

	local.terminate()
	// The requests are released only once the node has stopped taking new ones.
	eventually(t, func() error {
		if local.route("web").expect("GET", "/", 200, "hello") == nil {
			return errors.New("the node still takes requests")
		}
		return nil
	})
	web.release <- struct{}{}
	web.release <- struct{}{}
	check(t, receive(t, direct))
	check(t, receive(t, relayed))
	local.expectExit(t, 0)
}
