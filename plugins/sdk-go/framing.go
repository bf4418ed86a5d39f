package piko

import (
	"bytes"
	"errors"
	"strings"
)

// Bounds what a peer can make the plugin hold. It is also the default limit of one chunk's output.
const maxHeld = 1 << 20

// Lines adapts a function of one line for TransformBody. Create one for each body.
//
// A line includes its LF or CRLF, which the last may lack. One of more than 1 MiB fails the transform.
func Lines(transform func(req *Request, line []byte) ([]byte, error)) Transform {
	return frames([]byte("\n"), "a line", transform)
}

// Events adapts a function of one server-sent event for TransformBody. Create one for each body.
//
// The function also receives blocks of comments, and a last event that lacks its blank line. CR and CRLF become LF.
// An event of more than 1 MiB fails the transform.
func Events(transform func(req *Request, event *Event) ([]byte, error)) Transform {
	blocks := frames([]byte("\n\n"), "a server-sent event", func(req *Request, block []byte) ([]byte, error) {
		if block[0] == '\n' {
			return block, nil
		}
		return transform(req, &Event{strings.TrimPrefix(string(block), "\uFEFF")})
	})
	followsCR := false
	return func(req *Request, chunk Chunk) ([]byte, error) {
		data := string(chunk.Data)
		// A CR ends its line at once, because waiting for an LF would delay the event.
		if followsCR {
			data = strings.TrimPrefix(data, "\n")
		}
		if len(chunk.Data) > 0 {
			followsCR = strings.HasSuffix(data, "\r")
		}
		return blocks(req, Chunk{Data: []byte(normalizeNewlines(data)), End: chunk.End})
	}
}

// frames calls transform with each part of a body that ends in delimiter or is a lone LF, and with the rest at the end.
func frames(delimiter []byte, unit string, transform func(*Request, []byte) ([]byte, error)) Transform {
	var held []byte
	return func(req *Request, chunk Chunk) ([]byte, error) {
		output := make([]byte, 0, len(chunk.Data))
		for part := range bytes.Lines(chunk.Data) {
			if len(held)+len(part) > maxHeld {
				return nil, errors.New(unit + " exceeds 1 MiB; transform this body by chunk")
			}
			if held = append(held, part...); held[0] == '\n' || bytes.HasSuffix(held, delimiter) {
				result, err := transform(req, held)
				if err != nil {
					return nil, err
				}
				output, held = append(output, result...), nil
			}
		}
		if chunk.End && len(held) > 0 {
			result, err := transform(req, held)
			return append(output, result...), err
		}
		return output, nil
	}
}

func normalizeNewlines(text string) string {
	return strings.ReplaceAll(strings.ReplaceAll(text, "\r\n", "\n"), "\r", "\n")
}

// Event is a server-sent event (HTML Standard, section 9.2.6).
type Event struct{ text string }

// Bytes returns the event as it is sent.
func (e *Event) Bytes() []byte { return []byte(e.text) }

// Field returns the last value of a field, such as event or id, and whether there is one.
func (e *Event) Field(name string) (string, bool) {
	if values := e.values(name); len(values) > 0 {
		return values[len(values)-1], true
	}
	return "", false
}

// Data returns the values of all data fields, joined with LF, and whether there are any.
func (e *Event) Data() (string, bool) {
	values := e.values("data")
	return strings.Join(values, "\n"), len(values) > 0
}

// SetData replaces the data, which may have several lines. Other fields and comments stay.
func (e *Event) SetData(data string) {
	var text strings.Builder
	for line := range strings.SplitSeq(e.text, "\n") {
		if field, _, _ := strings.Cut(line, ":"); line != "" && field != "data" {
			text.WriteString(line + "\n")
		}
	}
	text.WriteString("data: " + strings.ReplaceAll(normalizeNewlines(data), "\n", "\ndata: ") + "\n")
	// Clients discard a truncated event, so it must not become complete.
	if strings.HasSuffix(e.text, "\n\n") {
		text.WriteByte('\n')
	}
	e.text = text.String()
}

func (e *Event) values(name string) (values []string) {
	for line := range strings.SplitSeq(e.text, "\n") {
		if field, value, _ := strings.Cut(line, ":"); line != "" && field == name {
			values = append(values, strings.TrimPrefix(value, " "))
		}
	}
	return values
}
