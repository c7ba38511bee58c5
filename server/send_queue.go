package server

import (
	"sync"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// sendQueue collects the messages of consecutive turns, so that those for one peer share a write. Only a server with
// several groups uses it. The messages wait only while other groups are queued for a turn.
type sendQueue struct {
	mu       sync.Mutex
	messages []raft.Message
	turns    int // the turns that have ended since the last flush

	sendMu  sync.Mutex // keeps a group's messages in order; locked before mu
	sending []raft.Message
}

// These limits bound the delay that the queue adds.
const (
	queuedSendsMax = 256
	queuedTurnsMax = 128
)

// send passes a turn's messages to the transport, or to the queue.
func (s *Server) send(messages []raft.Message) {
	switch {
	case len(messages) == 0:
	case !s.beats.started.Load():
		s.options.Transport.Send(messages)
	default:
		q := &s.sends
		q.mu.Lock()
		q.messages = append(q.messages, messages...)
		q.mu.Unlock()
	}
}

// flushSends sends the queued messages if no group waits for a turn, or if a limit is reached. It is called after every
// run of a group, so the last group's run empties the queue. If all workers are blocked, the beat loop flushes it.
func (s *Server) flushSends() {
	if s.beats.started.Load() {
		s.sends.flush(s.options.Transport, !s.scheduler.hasBacklog.Load())
	}
}

// flush sends the queue if now is true or a limit is reached.
func (q *sendQueue) flush(t transport.Transport, now bool) {
	q.mu.Lock()
	q.turns++
	mayWait := !now && q.turns < queuedTurnsMax && len(q.messages) < queuedSendsMax
	due := len(q.messages) > 0 && !mayWait
	q.mu.Unlock()
	if !due {
		return
	}
	q.sendMu.Lock()
	defer q.sendMu.Unlock()
	q.mu.Lock()
	q.sending, q.messages, q.turns = q.messages, q.sending[:0], 0
	q.mu.Unlock()
	if len(q.sending) > 0 {
		t.Send(q.sending)
		clear(q.sending)
	}
}
