package raft

// ReleaseMemory frees the buffers that the Node keeps for reuse, as far as they are empty and large. It makes the result
// of the last call to Actions invalid, and has no other effect.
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

// release drops an empty slice with space for more than kept elements.
func release[T any](s *[]T, kept int) {
	if len(*s) == 0 && cap(*s) > kept {
		*s = nil
	}
}

// LendSends gives the Node an empty buffer for the messages of this turn, unless it already has messages. TakeSends takes
// it back. The groups of a server can thus share a buffer that stays in the processor's cache.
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
