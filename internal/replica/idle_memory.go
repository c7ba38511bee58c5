package replica

import "reflect"

// A replica reuses its buffers, so each one keeps the largest size that it has ever needed. A quiet replica frees them.
// Otherwise every group of a server would keep the memory of its busiest moment (design/server.md#budgets).

// idleBufferBytesMax is the size of the largest empty buffer that a quiet replica keeps, so that an occasional command
// allocates little.
const idleBufferBytesMax = 256

// ReleaseBuffer frees an empty buffer, unless it is small.
func ReleaseBuffer[T any](s *[]T) {
	if len(*s) == 0 && uintptr(cap(*s))*reflect.TypeFor[T]().Size() > idleBufferBytesMax {
		*s = nil
	}
}

// releaseIdleMemory frees the unused buffers of a quiet replica at the end of each turn.
func (r *Replica) releaseIdleMemory() {
	r.node.ReleaseMemory()
	r.tail.ReleaseMemory(r.nextToApply, idleBufferBytesMax)
	for _, p := range r.parts {
		p.releaseMemory()
	}
}

func (in *Inputs) releaseBuffers() {
	ReleaseBuffer(&in.Messages)
	ReleaseBuffer(&in.Finished)
	ReleaseBuffer(&in.Unreachable)
	ReleaseBuffer(&in.Fetched)
	ReleaseBuffer(&in.proposals)
	ReleaseBuffer(&in.queries)
	ReleaseBuffer(&in.snapshots)
	ReleaseBuffer(&in.adminRequests)
}

// ReleaseBuffers frees the unused buffers of w, the inbox and the apply queue. It runs after each turn of a quiet
// replica, once the work in w has been started.
func (v *View) ReleaseBuffers() {
	w := &v.core.work
	w.reset()
	ReleaseBuffer(&w.Sends)
	ReleaseBuffer(&w.Jobs)
	ReleaseBuffer(&w.Events)

	b := v.Inbox
	b.mu.Lock()
	b.pending.releaseBuffers()
	b.spare.releaseBuffers()
	b.dropStartedReads()
	ReleaseBuffer(&b.localReads)
	b.mu.Unlock()
}
