package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/andydunstall/yamux"
)

const retryInterval = 100 * time.Millisecond

// ErrClosed is returned by Accept on a closed listener.
var ErrClosed = errors.New("closed")

// Upstream opens listeners through the upstream port.
type Upstream struct {
	URL       *url.URL
	Token     string
	TenantID  string
	TLSConfig *tls.Config
}

// Listener accepts the connections of one endpoint.
type Listener interface {
	net.Listener
}

// Listen registers an endpoint. It retries until the node accepts or refuses, or ctx ends.
func (u *Upstream) Listen(ctx context.Context, endpoint string) (Listener, error) {
	l := &listener{upstream: u, endpoint: endpoint}
	if err := l.connect(ctx); err != nil {
		return nil, err
	}
	l.open, l.cancel = context.WithCancel(context.Background())
	return l, nil
}

type listener struct {
	upstream *Upstream
	endpoint string
	session  atomic.Pointer[yamux.Session]
	open     context.Context
	cancel   context.CancelFunc
}

func (l *listener) connect(ctx context.Context) error {
	u := l.upstream
	for {
		conn, err := dial(ctx, u.URL.JoinPath("piko/v1/upstream", l.endpoint), u.TLSConfig, u.Token, u.TenantID)
		if err == nil {
			config := yamux.DefaultConfig()
			config.LogOutput = io.Discard
			session, err := yamux.Client(conn, config)
			l.session.Store(session)
			return err
		}
		var refused *refusal
		if errors.As(err, &refused) && !refused.retryable() {
			return fmt.Errorf("connect: %w", err)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("connect: %w", ctx.Err())
		case <-time.After(retryInterval):
		}
	}
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		if stream, err := l.session.Load().Accept(); err == nil {
			return stream, nil
		}
		if l.open.Err() != nil {
			return nil, ErrClosed
		}
		if err := l.connect(l.open); err != nil {
			return nil, err
		}
	}
}

func (l *listener) Addr() net.Addr { return l.session.Load().Addr() }

// Close sends GoAway. Accepted connections stay open.
func (l *listener) Close() error {
	l.cancel()
	return l.session.Load().GoAway()
}

// Shutdown closes the tunnel.
func (l *listener) Shutdown() error {
	l.cancel()
	return l.session.Load().Close()
}

// Forwarder copies the connections of an endpoint to a TCP address.
type Forwarder struct {
	listener Listener
	done     chan error
}

// ListenAndForward registers an endpoint and forwards its connections until ctx ends or the forwarder is closed.
func (u *Upstream) ListenAndForward(ctx context.Context, endpoint, addr string) (*Forwarder, error) {
	listener, err := u.Listen(ctx, endpoint)
	if err != nil {
		return nil, err
	}
	f := &Forwarder{listener, make(chan error, 1)}
	context.AfterFunc(ctx, func() { f.Close() })
	go func() {
		for {
			stream, err := listener.Accept()
			if err != nil {
				f.done <- err
				return
			}
			go forward(stream, addr)
		}
	}()
	return f, nil
}

// Close stops accepting connections.
func (f *Forwarder) Close() error { return f.listener.Close() }

// Wait returns why the forwarder stopped, or nil if it was closed.
func (f *Forwarder) Wait() error {
	if err := <-f.done; !errors.Is(err, ErrClosed) {
		return err
	}
	return nil
}

// forward has no half-close, like Piko's: EOF from either side ends both directions.
func forward(stream net.Conn, addr string) {
	defer stream.Close()
	service, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	go func() {
		defer service.Close()
		io.Copy(service, stream)
	}()
	io.Copy(stream, service)
}
