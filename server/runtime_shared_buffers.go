package server

import (
	"sync"

	"github.com/oarlock/oarlock/raft"
)

// On a server with several groups, the groups borrow their message buffers from shared pools. A message takes eight
// cache lines, and passes through three buffers between two replicas. With thousands of groups, per-group buffers would
// never be in the processor's cache, and each group that wakes would allocate them again.

// turnBuffers hold the messages that one turn sends.
type turnBuffers struct {
	actions []raft.Send
	sends   []raft.Message
}

var (
	turnBufferPool  = sync.Pool{New: func() any { return new(turnBuffers) }}
	inboxBufferPool = sync.Pool{New: func() any { return new([]raft.Message) }}
)

// borrowBuffers takes the buffers for a turn's messages from the pool. It skips the first turn, which must keep the
// work that the replica was created with.
func (r *replica) borrowBuffers() {
	if r.started && r.shared.LinksActive() {
		b := turnBufferPool.Get().(*turnBuffers)
		r.node.LendSends(b.actions)
		r.borrowed, r.work.Sends, b.actions = b, b.sends, nil
	}
}

// takeActionBuffer takes the borrowed buffer back from the Node, once the Node's actions have been performed.
func (r *replica) takeActionBuffer() {
	if r.borrowed != nil {
		r.borrowed.actions = r.node.TakeSends()
	}
}

// returnBuffers puts the borrowed buffers back into the pool, once the turn's messages have been sent.
func (r *replica) returnBuffers() {
	if b := r.borrowed; b != nil {
		clear(r.work.Sends)
		r.borrowed, r.work.Sends, b.sends = nil, nil, r.work.Sends[:0]
		turnBufferPool.Put(b)
	}
}

// appendMessage adds m to in.Messages. If that slice is nil, it first takes a buffer from the pool.
func (in *inputs) appendMessage(m *raft.Message) {
	if in.Messages == nil {
		in.borrowed = inboxBufferPool.Get().(*[]raft.Message)
		in.Messages, *in.borrowed = *in.borrowed, nil
	}
	in.Messages = append(in.Messages, *m)
}

// returnMessages puts the message buffer back into the pool, after a turn has handled the messages.
func (in *inputs) returnMessages() {
	if in.borrowed != nil {
		clear(in.Messages)
		*in.borrowed = in.Messages[:0]
		inboxBufferPool.Put(in.borrowed)
		in.Messages, in.borrowed = nil, nil
	}
}
