package raft

// ReleaseMemory frees the large, empty buffers that the Node keeps for reuse. It invalidates the result of the last call
// to Actions, and has no other effect.
func (n *Node) ReleaseMemory() {
	n.actionBuffers[1-n.currentBuffer].reset()
	for i := range n.actionBuffers {
		a := &n.actionBuffers[i]
		release(&a.Save.Blocks, 4)
		release(&a.Sends, 0)
		release(&a.Fills, 0)
		release(&a.Reads, 4)
		release(&a.Traces, 0)
	}
	release(&n.openSave.Blocks, 4)
	release(&n.forwarded.waiting, 4)
	release(&n.forwarded.inflight, 4)
	release(&n.leadership.reads, 4)
	release(&n.leadership.unconfirmedRounds, 4)
	for _, p := range n.leadership.progress {
		release(&p.inflight, 4)
	}
}

// release sets *s to nil if it is empty and its capacity exceeds the given number of elements.
func release[T any](s *[]T, kept int) {
	if len(*s) == 0 && cap(*s) > kept {
		*s = nil
	}
}

// LendSends gives the Node an empty buffer for the messages of this turn, unless the Node has already queued messages.
// TakeSends takes the buffer back. Several Nodes can thus share one buffer. Both calls are optional.
func (n *Node) LendSends(buffer []Send) {
	if a := n.pendingActions(); len(a.Sends) == 0 {
		a.Sends = buffer
	}
}

// TakeSends removes the messages from the result of the last call to Actions, and returns their emptied buffer.
func (n *Node) TakeSends() []Send {
	a := &n.actionBuffers[1-n.currentBuffer]
	buffer := a.Sends
	clear(buffer)
	a.Sends = nil
	return buffer[:0]
}

// Warm prefetches the Node's data for the next turn into the processor's cache, by reading it. These reads do not depend
// on each other, so the processor waits for their cache misses together. The result means nothing.
//
//go:noinline
func (n *Node) Warm() (sum uint64) {
	for _, v := range n.membership().Voters {
		sum += uint64(v.ID)
	}
	if runs := n.terms.runs; len(runs) > 0 {
		sum += uint64(runs[len(runs)-1].First)
	}
	if points := n.sizes.points; len(points) > 0 {
		sum += points[len(points)-1].bytesBefore
	}
	for _, p := range n.leadership.progress {
		sum += uint64(p.member.ID) + uint64(p.next) + uint64(p.respondedAt) + uint64(p.confirmedRound) + uint64(p.removalIndex)
	}
	return sum
}
