// overlay.sh adds this file to Go's runtime.

package runtime

import "unsafe"

var virtual struct {
	started  bool
	random   uint64
	channels uintptr // how many have been created
}

// virtualProcess is the beginning of a virtual.Process.
type virtualProcess struct{ pausedUntil, clockError int64 }

//go:linkname virtualStart
var virtualStart = func(seed uint64) {
	virtual.started, virtual.random = true, seed
	// Otherwise time would stand still while one goroutine waits for a mutex and its holder waits for a disk.
	isIdleInSynctest[waitReasonSyncMutexLock] = true
	isIdleInSynctest[waitReasonSyncRWMutexLock] = true
	isIdleInSynctest[waitReasonSyncRWMutexRLock] = true
}

//go:linkname virtualCurrent
var virtualCurrent = func() *unsafe.Pointer { return (*unsafe.Pointer)(unsafe.Pointer(&getg().process)) }

// virtualRand is the generator SplitMix64.
//
//go:nosplit
func virtualRand() uint64 {
	virtual.random += 0x9e3779b97f4a7c15
	z := (virtual.random ^ virtual.random>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}

func virtualRandn(n uint32) uint32 {
	if getg().bubble == nil {
		return cheaprandn(n)
	}
	return uint32(virtualRand() >> 32 * uint64(n) >> 32)
}

// virtualNow has a monotonic reading, unlike the time of other bubbles, so a wrong wall clock changes no duration.
func virtualNow(now int64) (sec int64, nsec int32, mono int64) {
	wall := now
	if p := getg().process; p != nil {
		wall += p.clockError
	}
	return wall / 1e9, int32(wall % 1e9), now
}

// virtualPostpone moves a due timer of a paused process to the end of the pause, and then unlocks it.
func virtualPostpone(t *timer, now int64) bool {
	if t.process == nil || t.process.pausedUntil <= now {
		return false
	}
	t.when = t.process.pausedUntil
	t.state |= timerModified
	t.updateHeap()
	t.unlock()
	return true
}
