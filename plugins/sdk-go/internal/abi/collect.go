package abi

import (
	"runtime"
	"runtime/metrics"
)

// A heap of up to a quarter of the default memory limit needs no forced collection.
const safeHeapSize = 16 << 20

var (
	samples = []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/gc/heap/goal:bytes"}}
	// The lowest goal since the last forced collection, which reflects what the plugin keeps between calls.
	baselineGoal uint64
)

func readHeap() (size, goal uint64) {
	metrics.Read(samples)
	return samples[0].Value.Uint64(), samples[1].Value.Uint64()
}

// CollectAfterSpike collects garbage if a hook's temporary values have inflated the heap or its goal.
//
// Nothing preempts a hook and nothing runs between hooks, so a collection can stay unfinished while the heap grows.
// After a large body, the next one can also be due only beyond the memory limit. Either would fail a later request.
// This charges the collection to the call that made it necessary.
func CollectAfterSpike() {
	// Other goroutines may run, and must not release the hook's result.
	lock.Lock()
	defer lock.Unlock()
	size, goal := readHeap()
	baselineGoal = min(baselineGoal, goal)
	if max(size, goal) > max(safeHeapSize, 2*baselineGoal) {
		runtime.GC()
		_, baselineGoal = readHeap()
	} else if size > goal {
		// Lets the collector's worker catch up.
		runtime.Gosched()
	}
}
