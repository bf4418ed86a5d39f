package piko

import (
	"fmt"

	"piko/internal/abi"
)

// Error is the reason that the node refused an operation. The error that a function returns wraps it and names the
// operation, so test for one with errors.Is.
type Error string

func (e Error) Error() string { return string(e) }

const (
	ErrInvalidName    Error = "invalid name"
	ErrInvalidValue   Error = "invalid value"
	ErrForbidden      Error = "reserved header, or edit not allowed in this hook"
	ErrTooLarge       Error = "too large"
	ErrUnknownBackend Error = "unknown backend"
	ErrInvalidRequest Error = "invalid backend request"
	ErrTimeout        Error = "backend timed out"
	ErrUnreachable    Error = "backend unreachable"
	ErrOverloaded     Error = "too many backend requests in flight"
	ErrFull           Error = "store is full"
	ErrNotACounter    Error = "value is not a counter"
	ErrUnavailable    Error = "store unavailable"

	ErrUnsupportedAlgorithm Error = "unsupported algorithm"
	ErrInvalidKey           Error = "key is malformed, too weak or of another algorithm"
	ErrNotAuthentic         Error = "data is not authentic"
)

// The cases of each WIT enum, in order.
var (
	editErrors   = []Error{ErrInvalidName, ErrInvalidValue, ErrForbidden, ErrTooLarge}
	fetchErrors  = []Error{ErrUnknownBackend, ErrInvalidRequest, ErrTimeout, ErrUnreachable, ErrTooLarge, ErrOverloaded}
	kvErrors     = []Error{ErrTooLarge, ErrFull, ErrNotACounter, ErrUnavailable}
	cryptoErrors = []Error{ErrUnsupportedAlgorithm, ErrInvalidKey}
)

// operation describes a call in its error. It holds no values or store keys, because they may be secrets.
type operation struct {
	function string
	// name is the header, endpoint, backend or algorithm that the call applies to, or empty.
	name string
}

// result decodes the error of a result whose payload is at offset.
func (o operation) result(ret, offset uint32, cases []Error) error {
	if abi.U8(ret) == 0 {
		return nil
	}
	reason := cases[abi.U8(ret+offset)]
	if o.name == "" {
		return fmt.Errorf("%s: %w", o.function, reason)
	}
	return fmt.Errorf("%s %q: %w", o.function, o.name, reason)
}
