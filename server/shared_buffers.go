package server

import (
	"sync"

	"github.com/oarlock/oarlock/raft"
)

// A message takes eight cache lines, and passes through three buffers on its way from one replica to another. With
// thousands of groups, buffers of their own would never be in the processor's cache, and each group that wakes would
// allocate them again. So the groups of a server that has several borrow them.

// turnBuffers hold the messages that one turn sends.
type turnBuffers struct {
	actions []raft.Send
	sends   []raft.Message
}

var (
	turnBufferPool  = sync.Pool{New: func() any { return new(turnBuffers) }}
	inboxBufferPool = sync.Pool{New: func() any { return new([]raft.Message) }}
)

// borrowBuffers runs before a turn. The first turn keeps the work that the replica was created with.
func (r *replica) borrowBuffers() {
	if r.started && r.shared.LinksActive() {
		b := turnBufferPool.Get().(*turnBuffers)
		r.node.LendSends(b.actions)
		r.borrowed, r.work.Sends, b.actions = b, b.sends, nil
	}
}

// takeActionBuffer runs once the Node's actions have been performed.
func (r *replica) takeActionBuffer() {
	if r.borrowed != nil {
		r.borrowed.actions = r.node.TakeSends()
	}
}

// returnBuffers runs once the turn's messages have been sent.
func (r *replica) returnBuffers() {
	if b := r.borrowed; b != nil {
		clear(r.work.Sends)
		r.borrowed, r.work.Sends, b.sends = nil, nil, r.work.Sends[:0]
		turnBufferPool.Put(b)
	}
}

// appendMessage adds a message, and borrows a buffer if there is none.
func (in *inputs) appendMessage(m *raft.Message) {
	if in.Messages == nil {
		in.borrowed = inboxBufferPool.Get().(*[]raft.Message)
		in.Messages, *in.borrowed = *in.borrowed, nil
	}
	in.Messages = append(in.Messages, *m)
}

// returnMessages gives back the buffer of messages that a turn has handled.
func (in *inputs) returnMessages() {
	if in.borrowed != nil {
		clear(in.Messages)
		*in.borrowed = in.Messages[:0]
		inboxBufferPool.Put(in.borrowed)
		in.Messages, in.borrowed = nil, nil
	}
}
