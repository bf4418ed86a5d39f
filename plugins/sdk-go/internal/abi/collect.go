package abi

import (
	"runtime"
	"runtime/metrics"
)

// A heap goal up to a quarter of the default memory limit needs no correction.
const safeHeapGoal = 16 << 20

var (
	goalSample = []metrics.Sample{{Name: "/gc/heap/goal:bytes"}}
	// The lowest goal since the last forced collection, which reflects what the plugin keeps between calls.
	baselineGoal uint64
)

func heapGoal() uint64 {
	metrics.Read(goalSample)
	return goalSample[0].Value.Uint64()
}

// CollectAfterSpike collects garbage if a hook's temporary values have inflated the heap goal.
//
// The runtime collects at twice the size that was live the last time. After a large body, that can be beyond the
// memory limit, and a later request would fail. This charges the collection to the call that made it necessary.
func CollectAfterSpike() {
	goal := heapGoal()
	baselineGoal = min(baselineGoal, goal)
	if goal <= max(safeHeapGoal, 2*baselineGoal) {
		return
	}
	// Other goroutines run meanwhile, and must not release the hook's result.
	lock.Lock()
	defer lock.Unlock()
	runtime.GC()
	baselineGoal = heapGoal()
}
