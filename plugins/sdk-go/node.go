package piko

import (
	"fmt"
	"io"
	"io/fs"
	"strings"

	"piko/internal/abi"
)

// Secret returns one of the plugin's secrets, or nil if the operator configured none of this name.
func Secret(name string) []byte {
	ret := abi.Begin()
	defer abi.End()
	abi.SecretsGet(abi.Ptr(name), abi.Len(name), ret)
	return abi.OptionalBytes(ret)
}

// OpenFile opens one of the plugin's files. When a file changes, the node replaces all instances.
func OpenFile(name string) (*io.SectionReader, error) {
	ret := abi.Begin()
	defer abi.End()
	abi.FilesSize(abi.Ptr(name), abi.Len(name), ret)
	if abi.U8(ret) == 0 {
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	return io.NewSectionReader(file(name), 0, int64(abi.U64(ret+8))), nil
}

// ReadFile returns the contents of one of the plugin's files.
func ReadFile(name string) ([]byte, error) {
	reader, err := OpenFile(name)
	if err != nil {
		return nil, err
	}
	contents := make([]byte, reader.Size())
	_, err = io.ReadFull(reader, contents)
	return contents, err
}

type file string

func (f file) ReadAt(buffer []byte, offset int64) (n int, err error) {
	for n < len(buffer) {
		ret := abi.Begin()
		abi.FilesRead(abi.Ptr(string(f)), abi.Len(string(f)), uint64(offset)+uint64(n), abi.Len(buffer[n:]), ret)
		chunk := abi.OptionalBytes(ret)
		abi.End()
		if len(chunk) == 0 {
			return n, io.EOF
		}
		n += copy(buffer[n:], chunk)
	}
	return n, nil
}

// Level is the severity of a log line.
type Level uint32

const (
	LevelTrace Level = iota
	LevelDebug
	LevelInfo
	LevelWarn
	LevelError
)

// Logf writes a line to the node's log. Output to stdout and stderr, as from log/slog, is logged too.
func Logf(level Level, format string, args ...any) {
	message := strings.ToValidUTF8(fmt.Sprintf(format, args...), "\uFFFD")
	abi.Begin()
	defer abi.End()
	abi.LogWrite(uint32(level), abi.Ptr(message), abi.Len(message))
}

// AddMetric adds to piko_plugin_counted_total{plugin, name}.
func AddMetric(name string, delta uint64) {
	abi.Begin()
	defer abi.End()
	abi.MetricsCounterAdd(abi.Ptr(name), abi.Len(name), delta)
}

// Endpoints returns up to limit sorted endpoints that start with prefix and have an upstream.
func Endpoints(prefix string, limit uint32) []string {
	ret := abi.Begin()
	defer abi.End()
	abi.RouterEndpoints(abi.Ptr(prefix), abi.Len(prefix), limit, ret)
	return abi.Strings(ret)
}

// Upstreams returns the number of upstreams of an endpoint.
func Upstreams(endpoint string) int {
	abi.Begin()
	defer abi.End()
	return int(abi.RouterUpstreams(abi.Ptr(endpoint), abi.Len(endpoint)))
}

// UpstreamIDs returns the sorted IDs of up to 1000 agents in the cluster that would take a new request for an endpoint.
func UpstreamIDs(endpoint string) []string {
	ret := abi.Begin()
	defer abi.End()
	abi.RouterUpstreamIds(abi.Ptr(endpoint), abi.Len(endpoint), ret)
	return abi.Strings(ret)
}
