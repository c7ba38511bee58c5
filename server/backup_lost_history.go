package server

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/clients"
)

// submitClientBarrier submits a client's barrier. If the client reports an index or a session that it has seen, the
// barrier also checks that the group has not lost that part of its history.
func (b clientBackend) submitClientBarrier(group raft.GroupID, seen wire.Seen, c *clients.Call) {
	var done Completion = c
	if g := b.group(group); g != nil && seen != (wire.Seen{}) {
		done = &historyCheck{applier: g.replica.Applier, seen: seen, done: c}
	}
	b.submitQuery(group, replica.Query{LeaderOnly: true, BarrierOnly: true, Done: done})
}

// historyCheck is a barrier's Completion that checks that the group still has the entries that a client has seen. After
// the barrier, a quorum has confirmed this leader, and it has executed every entry that any client can have seen.
// Without the barrier, a deposed leader would wrongly report lost entries.
type historyCheck struct {
	applier *apply.Applier
	seen    wire.Seen
	done    Completion
}

// Complete implements Completion.
func (h *historyCheck) Complete(_ []byte, err error) {
	if err == nil {
		err = h.check()
	}
	h.done.Complete(nil, err)
}

func (h *historyCheck) check() error {
	seen, applied := h.seen, h.applier.Applied()
	if seen.Index > applied {
		return wire.HistoryLostError(seen.Index, applied)
	}
	if seen.Token == 0 {
		return nil
	}
	// The id of a session with a token is the index of the entry that opened it.
	isBeyondLog := seen.Session > uint64(applied)
	// A token of 0 proves nothing: the session may have ended, or have come from a snapshot.
	token := h.applier.SessionToken(seen.Session)
	isAnotherSession := token != 0 && token != seen.Token
	if isBeyondLog || isAnotherSession {
		return fmt.Errorf("%w: the entry that opened session %d is gone: %s", ErrHistoryLost, seen.Session, wire.HistoryLostAdvice)
	}
	return nil
}

// submitClientSession opens a session for a client.
func (b clientBackend) submitClientSession(group raft.GroupID, c *clients.Call) {
	var done Completion = c
	if g := b.group(group); g != nil {
		done = &sessionOpening{applier: g.replica.Applier, call: c}
	}
	b.Submit(Proposal{Group: group, Kind: raft.KindSession}, done)
}

// sessionOpening adds the new session's token to the response.
type sessionOpening struct {
	applier *apply.Applier
	call    *clients.Call
}

// Complete implements Completion.
func (o *sessionOpening) Complete(result []byte, err error) {
	if id, malformed := wire.DecodeSessionID(result); err == nil && malformed == nil {
		o.call.SetSessionToken(o.applier.SessionToken(id))
	}
	o.call.Complete(result, err)
}
