// Processes under test: nodes, agents and example programs, all on 127.0.0.1.

package pikotest

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// timeout bounds every wait. It is long because CI runs other tests at the same time.
const timeout = 30 * time.Second

// firstPort is above the ports of the Rust tests, which run at the same time. It is below the ephemeral range, so
// that no outgoing connection takes the port of a node that restarts.
const firstPort = 32000

var (
	piko   = os.Getenv("PIKO")
	goPiko = os.Getenv("GO_PIKO")
	// The nodes are Piko's own, which checks the tests themselves.
	onGoServer = piko == goPiko
	usedPorts  atomic.Int32
)

func TestMain(m *testing.M) {
	if piko == "" {
		fmt.Fprintln(os.Stderr, "PIKO is not set; use tests/go/run")
		os.Exit(2)
	}
	m.Run()
}

func skipOnGoServer(t *testing.T, reason string) {
	if onGoServer {
		t.Skip("Piko's server " + reason)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func bounded(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	t.Cleanup(cancel)
	return ctx
}

func eventually(t *testing.T, attempt func() error) {
	t.Helper()
	err := attempt()
	for deadline := time.Now().Add(timeout); err != nil && time.Now().Before(deadline); err = attempt() {
		time.Sleep(25 * time.Millisecond)
	}
	check(t, err)
}

func receive[T any](t *testing.T, from <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-from:
	case <-time.After(timeout):
		t.Fatal("timed out")
	}
	return value
}

func freeAddr(t *testing.T) string {
	for range 100 {
		addr := fmt.Sprintf("127.0.0.1:%d", firstPort+int(usedPorts.Add(1)))
		if listener, err := net.Listen("tcp", addr); err == nil {
			listener.Close()
			return addr
		}
	}
	t.Fatal("no free port")
	return ""
}

func writeFile(t *testing.T, name, text string) string {
	path := filepath.Join(t.TempDir(), name)
	check(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

type process struct {
	*exec.Cmd
	log    string
	exited chan struct{}
}

// start runs a command until the test ends, and prints its output if the test fails.
func start(t *testing.T, command *exec.Cmd) *process {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	check(t, err)
	defer log.Close()
	command.Stdout, command.Stderr = log, log
	check(t, command.Start())
	p := &process{command, log.Name(), make(chan struct{})}
	go func() {
		command.Wait()
		close(p.exited)
	}()
	t.Cleanup(func() {
		p.kill()
		if t.Failed() {
			t.Logf("%s\n%s", command, p.output())
		}
	})
	return p
}

func (p *process) kill() {
	p.Process.Kill()
	<-p.exited
}

func (p *process) terminate() { p.Process.Signal(syscall.SIGTERM) }

func (p *process) output() string {
	text, _ := os.ReadFile(p.log)
	return string(text)
}

func (p *process) expectExit(t *testing.T, code int) {
	t.Helper()
	receive(t, p.exited)
	if actual := p.ProcessState.ExitCode(); actual != code {
		t.Fatalf("%s exited with %d, expected %d", p.Cmd, actual, code)
	}
}

type node struct {
	*process
	proxy, upstream *url.URL
	admin, gossip   string
	args            []string
	// tls is for clients of the proxy and upstream ports.
	tls *tls.Config
}

// startNode starts a node and waits until it is ready. config is YAML and may be empty.
func startNode(t *testing.T, config string, flags ...string) *node {
	n := &node{
		proxy:    &url.URL{Scheme: "http", Host: freeAddr(t)},
		upstream: &url.URL{Scheme: "http", Host: freeAddr(t)},
		admin:    freeAddr(t),
		gossip:   freeAddr(t),
	}
	n.args = append([]string{
		"server",
		"--proxy.bind-addr=" + n.proxy.Host,
		"--upstream.bind-addr=" + n.upstream.Host,
		"--admin.bind-addr=" + n.admin,
		"--cluster.gossip.bind-addr=" + n.gossip,
		"--proxy.access-log.disable",
	}, flags...)
	if !onGoServer {
		n.args = append(n.args, "--cluster.peer.bind-addr="+freeAddr(t))
	} else if help, _ := exec.Command(piko, "server", "--help").Output(); strings.Contains(string(help), "--usage.disable") {
		n.args = append(n.args, "--usage.disable")
	}
	if config != "" {
		n.args = append(n.args, "--config.path="+writeFile(t, "server.yaml", config))
	}
	n.run(t)
	return n
}

func startCluster(t *testing.T, config string) (first, second *node) {
	first = startNode(t, config)
	return first, startNode(t, config, "--cluster.join="+first.gossip)
}

func (n *node) run(t *testing.T) {
	n.process = start(t, exec.Command(piko, n.args...))
	eventually(t, func() error {
		select {
		case <-n.exited:
			t.Fatal("the node exited at startup")
		default:
		}
		return n.ready()
	})
}

func (n *node) ready() error {
	response, err := (&http.Client{Timeout: timeout}).Get("http://" + n.admin + "/ready")
	if err != nil {
		return err
	}
	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("/ready: %s", response.Status)
	}
	return nil
}
