// The programs of docs/guides/go.md, compiled and run.

package pikotest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// buildExample builds the Go block that starts with the comment "// NAME.go", with the client that the tests use.
func buildExample(t *testing.T, name string, replacements ...string) *exec.Cmd {
	guide, err := os.ReadFile(os.Getenv("GUIDE"))
	check(t, err)
	block := regexp.MustCompile("(?s)```go\n(// " + name + "\\.go\n.*?)```").FindSubmatch(guide)
	if block == nil {
		t.Fatalf("the guide has no %s.go", name)
	}
	replacements = append(replacements, `"github.com/andydunstall/piko/client"`, `"pikotest/client"`)
	source := writeFile(t, name+".go", strings.NewReplacer(replacements...).Replace(string(block[1])))
	program := filepath.Join(t.TempDir(), name)
	if output, err := exec.Command("go", "build", "-o", program, source).CombinedOutput(); err != nil {
		t.Fatalf("%s.go: %v\n%s", name, err, output)
	}
	return exec.Command(program)
}

func TestGuide(t *testing.T) {
	t.Parallel()
	n := startNode(t, fmt.Sprintf("upstream: {auth: {hmac_secret_key: %s}}", secret))
	mailPort := listenLocally(t)
	serveTCP(mailPort)
	example := func(name string) *process {
		command := buildExample(t, name, "localhost:8000", n.proxy.Host, "localhost:8001", n.upstream.Host,
			"localhost:2525", mailPort.Addr().String())
		command.Env = append(os.Environ(), "TOKEN="+token(secret, "app", "mail"))
		return start(t, command)
	}

	example("listen")
	eventually(t, func() error { return n.route("app").expect("GET", "/docs", 200, "Hello from /docs") })

	forward := example("forward")
	eventually(t, func() error {
		conn, err := n.route("mail").dial()
		if err == nil {
			conn.Close()
		}
		return err
	})
	dial := example("dial")
	dial.expectExit(t, 0)
	if dial.output() != greeting {
		t.Errorf("dial.go printed %q", dial.output())
	}
	forward.terminate()
	forward.expectExit(t, 0)
}
