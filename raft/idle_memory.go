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
