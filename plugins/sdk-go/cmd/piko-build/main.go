// Command piko-build compiles the Go package in the current directory to a Piko plugin.
//
//	go tool piko-build OUTPUT.wasm [go build flags]
//
// Go emits a core WebAssembly module, and a node loads components. Every plugin has the same imports and exports, so
// the component around the module is always the same: this command embeds it and inserts the module.
package main

import (
	"bytes"
	_ "embed"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// A component for the world `full-plugin` with Wasmtime's WASI preview 1 adapter (Apache-2.0 WITH LLVM-exception). Its
// first core module is a placeholder.
//
//go:embed wrapper.wasm
var wrapper []byte

const (
	preambleSize      = 8
	coreModuleSection = 1
	importSection     = 2
)

func main() {
	if len(os.Args) < 2 || strings.HasPrefix(os.Args[1], "-") {
		fmt.Fprintln(os.Stderr, "usage: go tool piko-build OUTPUT.wasm [go build flags]")
		os.Exit(2)
	}
	if err := build(os.Args[1], os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "piko-build:", err)
		os.Exit(1)
	}
}

func build(output string, flags []string) error {
	dir, err := os.MkdirTemp("", "piko-build")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "module.wasm")
	// The SDK links to runtime.sbrk.
	args := []string{"build", "-buildmode=c-shared", "-trimpath", "-ldflags=-s -checklinkname=0", "-o", path}
	command := exec.Command("go", append(args, flags...)...)
	command.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm")
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	if err := command.Run(); err != nil {
		return fmt.Errorf("go build: %w", err)
	}
	module, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if !bytes.Contains(module, []byte("piko:plugin/lifecycle@")) {
		return errors.New(`the package is not a plugin: import "piko" and call piko.Register from an init function`)
	}
	module = replaceSection(module, importSection, renameDuplicateImports)
	component := replaceSection(wrapper, coreModuleSection, func([]byte) []byte { return module })
	return os.WriteFile(output, component, 0o666)
}

// cutSized splits off a value that is prefixed with its LEB128 size.
func cutSized(data []byte) (value, rest []byte) {
	size, n := binary.Uvarint(data)
	return data[n:][:size], data[n:][size:]
}

func appendSized(data, value []byte) []byte {
	return append(binary.AppendUvarint(data, uint64(len(value))), value...)
}

// replaceSection rewrites the first section with this ID in a module or component.
func replaceSection(wasm []byte, id byte, rewrite func(contents []byte) []byte) []byte {
	for at := preambleSize; ; {
		contents, rest := cutSized(wasm[at+1:])
		if wasm[at] == id {
			return slices.Concat(wasm[:at+1], appendSized(nil, rewrite(contents)), rest)
		}
		at = len(wasm) - len(rest)
	}
}

// renameDuplicateImports numbers repeated names as wit-component does, because a component forbids them. Go imports a
// function once per package that declares it.
func renameDuplicateImports(section []byte) []byte {
	count, n := binary.Uvarint(section)
	renamed, rest := slices.Clone(section[:n]), section[n:]
	seen := map[string]int{}
	for range count {
		var module, name []byte
		module, rest = cutSized(rest)
		name, rest = cutSized(rest)
		key := fmt.Sprintf("%s %s", module, name)
		if seen[key]++; seen[key] > 1 {
			name = fmt.Appendf(nil, "%s [v%d]", name, seen[key])
		}
		// Go imports only functions, which are described by a kind and a type index.
		_, n := binary.Uvarint(rest[1:])
		renamed, rest = append(appendSized(appendSized(renamed, module), name), rest[:1+n]...), rest[1+n:]
	}
	return renamed
}
