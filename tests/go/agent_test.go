// Piko's own binary, from GO_PIKO, as the agent and forwarder.

package pikotest

import (
	"fmt"
	"net"
	"os/exec"
	"strings"
	"testing"
)

func needGoPiko(t *testing.T) {
	if goPiko == "" {
		t.Skip("GO_PIKO is not set")
	}
	t.Parallel()
}

func startAgent(t *testing.T, n *node, args ...string) *process {
	args = append(append([]string{"agent"}, args...), "--connect.url="+n.upstream.String(), "--log.level=warn")
	return start(t, exec.Command(goPiko, args...))
}

func TestAgentCommands(t *testing.T) {
	needGoPiko(t)
	local, remote := startCluster(t, "")
	webPort, mailPort := listenLocally(t), listenLocally(t)
	web, ended := serveHTTP(webPort, "hello"), serveTCP(mailPort)
	startAgent(t, local, "http", "web", webPort.Addr().String(), "--timeout=1m")
	startAgent(t, local, "tcp", "mail", mailPort.Addr().String())
	throughEach(t, local, remote, func(t *testing.T, n *node) {
		checkHTTP(t, n.route("web"), web, "hello")
		checkTCP(t, n.route("mail").dial, ended)
		addr := freeAddr(t)
		start(t, exec.Command(goPiko, "forward", "tcp", addr, "mail", "--connect.url="+n.proxy.String()))
		checkTCP(t, func() (net.Conn, error) { return net.Dial("tcp", addr) }, ended)
	})
}

func TestAgentStartWithTLS(t *testing.T) {
	needGoPiko(t)
	n, certificate := startTLSNode(t)
	webPort, mailPort := listenLocally(t), listenLocally(t)
	web, ended := serveHTTP(webPort, "hello"), serveTCP(mailPort)
	config := fmt.Sprintf(`
connect: {tls: {root_cas: %q}}
listeners:
  - {endpoint_id: web, addr: %q, timeout: 1m, access_log: {level: info}}
  - {endpoint_id: mail, addr: %q, protocol: tcp, timeout: 1m, access_log: {level: info}}
`, certificate, webPort.Addr(), mailPort.Addr())
	startAgent(t, n, "start", "--config.path="+writeFile(t, "agent.yaml", config))
	checkHTTP(t, n.route("web"), web, "hello")
	checkTCP(t, n.route("mail").dial, ended)
}

func TestAgentTokens(t *testing.T) {
	needGoPiko(t)
	config := fmt.Sprintf("upstream: {tenants: [{id: acme, auth: {hmac_secret_key: %s}}]}\n", secret)
	if !onGoServer {
		config += "proxy: {tenants: {acme: {domains: [example.com]}}}"
	}
	n, port := startNode(t, config), listenLocally(t)
	serveHTTP(port, "hello")
	agent := func(tenant, token string) *process {
		return startAgent(t, n, "http", "web", port.Addr().String(), "--connect.tenant-id="+tenant, "--connect.token="+token)
	}
	for message, refused := range map[string]*process{
		"401: invalid token":  agent("acme", token(otherSecret, "web")),
		"401: unknown tenant": agent("globex", token(secret, "web")),
		notPermitted:          agent("acme", token(secret, "other")),
	} {
		refused.expectExit(t, 1)
		if !strings.Contains(refused.output(), message) {
			t.Errorf("the agent did not report %q", message)
		}
	}
	agent("acme", token(secret, "web"))
	n.route("web").await(t, "hello")
}

func TestAgentDrain(t *testing.T) {
	needGoPiko(t)
	local, remote := startCluster(t, "")
	port := listenLocally(t)
	startAgent(t, local, "http", "web", port.Addr().String(), "--timeout=1m")
	checkDrain(t, local, remote, serveHTTP(port, "hello"))
}

// Version 0.9.0 exits when a server simply closes the connection.
func TestAgentSurvivesGracefulRestart(t *testing.T) {
	needGoPiko(t)
	skipOnGoServer(t, "makes its agent exit")
	n, port := startNode(t, ""), listenLocally(t)
	serveHTTP(port, "hello")
	startAgent(t, n, "http", "web", port.Addr().String(), "--timeout=1m")
	n.route("web").await(t, "hello")
	n.terminate()
	n.expectExit(t, 0)
	n.run(t)
	n.route("web").await(t, "hello")
}
