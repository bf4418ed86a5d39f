package abi

import "unsafe"

const pageSize = 64 << 10

//go:linkname sbrk runtime.sbrk
func sbrk(size uintptr) unsafe.Pointer

// The WASI adapter allocates its stack and state while the runtime starts, and never frees them.
var started bool

func init() { started = true }

// realloc allocates memory for values from the host. It cannot use the Go heap: an allocation may start the garbage
// collector, which reads the clock, and the component model forbids calling an import from here.
//
//go:wasmexport cabi_realloc
func realloc(old, oldSize, align, size uint32) uint32 {
	if !started {
		return uint32(uintptr(sbrk(uintptr(size))))
	}
	at := (arena.next + align - 1) &^ (align - 1)
	if arena.start == 0 || at+size > arena.end {
		// sbrk cannot free. Doubling bounds the abandoned arenas by the size of the current one.
		capacity := max(size, 2*(arena.end-arena.start), pageSize)
		at = uint32(uintptr(sbrk(uintptr(capacity))))
		if at == 0 {
			panic("out of memory")
		}
		arena.start, arena.end = at, at+capacity
	}
	arena.next = at + size
	copy(view(at, size), view(old, oldSize))
	return at
}
