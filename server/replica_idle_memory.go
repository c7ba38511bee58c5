package server

import "reflect"

// A replica reuses its buffers, so each one keeps the largest size that it has ever needed. A quiet replica frees them.
// Otherwise every group of a server would keep the memory of its busiest moment (design/server.md#budgets).

// idleBufferBytesMax is the size of the largest empty buffer that a quiet replica keeps, so that an occasional command
// allocates little.
const idleBufferBytesMax = 256

func releaseBuffer[T any](s *[]T) {
	if len(*s) == 0 && uintptr(cap(*s))*reflect.TypeFor[T]().Size() > idleBufferBytesMax {
		*s = nil
	}
}

// releaseIdleMemory frees the unused buffers of a quiet replica at the end of each turn.
func (r *replica) releaseIdleMemory() {
	r.node.ReleaseMemory()
	r.tail.ReleaseMemory(r.nextToApply, idleBufferBytesMax)
	for _, p := range r.parts {
		p.releaseMemory()
	}
}

func (in *inputs) releaseBuffers() {
	releaseBuffer(&in.Messages)
	releaseBuffer(&in.Finished)
	releaseBuffer(&in.Unreachable)
	releaseBuffer(&in.Fetched)
	releaseBuffer(&in.proposals)
	releaseBuffer(&in.queries)
	releaseBuffer(&in.snapshots)
	releaseBuffer(&in.adminRequests)
}

// releaseBuffers frees the unused buffers of w, the inbox and the apply queue. It runs after each turn of a quiet
// replica, once the work in w has been started.
func (v *replicaView) releaseBuffers() {
	w := &v.core.work
	w.reset()
	releaseBuffer(&w.Sends)
	releaseBuffer(&w.Jobs)
	releaseBuffer(&w.Events)

	b := v.inbox
	b.mu.Lock()
	b.pending.releaseBuffers()
	b.spare.releaseBuffers()
	b.dropStartedReads()
	releaseBuffer(&b.localReads)
	b.mu.Unlock()
}

// releaseIdleMemory frees the buffers of a quiet group after a turn.
func (g *group) releaseIdleMemory() {
	g.replica.releaseBuffers()
	l := &g.applyQueue
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.running { // no job can start while the mutex is held
		releaseBuffer(&l.jobs)
		releaseBuffer(&l.spare)
		g.replica.applier.ReleaseMemory()
	}
}
