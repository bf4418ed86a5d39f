// Package abi implements the parts of the component model's canonical ABI that the contract uses:
// https://github.com/WebAssembly/component-model/blob/main/design/mvp/CanonicalABI.md
package abi

import (
	"sync"
	"unsafe"
)

var (
	// Serializes goroutines, which share the variables below.
	lock sync.Mutex
	// Fits the largest result, option<certificate>.
	returnArea [8]uint64
	// Values whose addresses the host holds. This moves them to the heap and keeps them alive.
	retained []unsafe.Pointer
	// The bump allocator for values from the host.
	arena struct{ start, next, end uint32 }
)

// Begin starts a call to an import, and returns the address for its result.
func Begin() uint32 {
	lock.Lock()
	return uint32(uintptr(unsafe.Pointer(&returnArea)))
}

// End releases the call's arguments and result.
func End() {
	clear(retained)
	retained = retained[:0]
	arena.next = arena.start
	lock.Unlock()
}

// Reset releases the previous hook's result.
func Reset() {
	Begin()
	End()
}

func retain(pointer unsafe.Pointer) uint32 {
	retained = append(retained, pointer)
	return uint32(uintptr(pointer))
}

// Ptr returns the address of a value's bytes, which is valid until End.
func Ptr[T string | []byte](value T) uint32 {
	if len(value) == 0 {
		return 0
	}
	// Strings and slices both start with their data pointer.
	return retain(*(*unsafe.Pointer)(unsafe.Pointer(&value)))
}

// Len returns a value's length in bytes.
func Len[T string | []byte](value T) uint32 { return uint32(len(value)) }

// Words returns the address of a record or list of 32-bit words, which is valid until End.
func Words(words ...uint32) uint32 {
	if len(words) == 0 {
		return 0
	}
	return retain(unsafe.Pointer(&words[0]))
}

// Bool lowers a boolean.
func Bool(value bool) uint32 {
	if value {
		return 1
	}
	return 0
}

func pointer(at uint32) unsafe.Pointer { return unsafe.Add(nil, at) }

func U8(at uint32) uint8   { return *(*uint8)(pointer(at)) }
func U16(at uint32) uint16 { return *(*uint16)(pointer(at)) }
func U32(at uint32) uint32 { return *(*uint32)(pointer(at)) }
func U64(at uint32) uint64 { return *(*uint64)(pointer(at)) }

func view(ptr, length uint32) []byte { return unsafe.Slice((*byte)(pointer(ptr)), length) }

// Copy copies bytes to the Go heap. The result is never nil.
func Copy(ptr, length uint32) []byte { return append([]byte{}, view(ptr, length)...) }

// Bytes lifts a list<u8>.
func Bytes(at uint32) []byte { return Copy(U32(at), U32(at+4)) }

// String lifts a string or list<u8>.
func String(at uint32) string { return string(view(U32(at), U32(at+4))) }

// OptionalBytes lifts an option<list<u8>> or option<string>, with nil for none.
func OptionalBytes(at uint32) []byte {
	if U8(at) == 0 {
		return nil
	}
	return Bytes(at + 4)
}

// List lifts a list whose elements have the given size.
func List[T any](at, size uint32, lift func(at uint32) T) []T {
	list := make([]T, U32(at+4))
	for i := range list {
		list[i] = lift(U32(at) + uint32(i)*size)
	}
	return list
}

// Strings lifts a list<string> or list<list<u8>>.
func Strings(at uint32) []string { return List(at, 8, String) }
