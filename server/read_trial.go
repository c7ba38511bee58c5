package server

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A client's query that does not return may be slow on every server, or blocked only on this one. A *trial* tells the two
// apart: one other server runs the query too, and discards the answer. Only if that takes far less time, this server
// refuses the query, so that its client moves on (design/consensus.md#trial-of-a-query).

// trialStep says what a trialNotice means. The numbers are part of the protocol between servers.
type trialStep uint8

const (
	trialAsk      trialStep = 1 // asks for trialOffer or trialReturned
	trialOffer    trialStep = 2 // the sender could run the query
	trialRun      trialStep = 3 // the receiver is to run the query
	trialReturned trialStep = 4 // the query has returned on the sender
)

type trialNotice struct {
	Step  trialStep  `msgpack:"step"`
	ID    trialID    `msgpack:"id"`
	Index raft.Index `msgpack:"index"` // the last entry that the blocked query sees
	Query []byte     `msgpack:"query,omitempty"`
}

// trialID identifies a blocked query among those of one server, in all its process runs.
type trialID uint64

// trialFactor is how many times longer than its trial a query may take. It allows for unequal servers.
const trialFactor = 4

// queryTrials asks for the trial of this server's blocked query, and runs those of other servers.
type queryTrials struct {
	basePart
	blocked *blockedQuery            // nil unless a client's query hangs
	nextAt  time.Duration            // when to look at the running query again; zero unless the state machine hangs
	latest  map[raft.ServerID]*trial // by the server that has asked for it
}

// blockedQuery is a client's query that runs in a hung state machine.
type blockedQuery struct {
	query    *query
	id       trialID
	since    time.Duration // when the state machine last made progress
	refuseAt time.Duration

	runner            raft.ServerID // the one server that may run the trial; zero until one has offered
	runnerRun         raft.RunID    // its process run, so that the query does not block it again after a restart
	beganAt, resendAt time.Duration // when the runner was first sent the query, and may be sent it again
}

// trial is the Completion of a query that runs for another server.
type trial struct {
	id                trialID
	returned, refused atomic.Bool
}

// Complete implements Completion.
func (t *trial) Complete(_ []byte, err error) {
	if err == nil || wire.ClassOf(err) != wire.ClassRefused {
		t.returned.Store(true)
	} else {
		t.refused.Store(true)
	}
}

// turn refuses the blocked query, or asks the other servers about it. It keeps asking, because any notice may be lost.
func (t *queryTrials) turn(now time.Duration) {
	r := t.r
	if !r.hang.callsFailed || r.group.NoQueryTrials {
		t.blocked, t.nextAt = nil, 0
		return
	}
	if now < t.nextAt {
		return
	}
	t.nextAt = now + r.group.HeartbeatInterval
	t.findBlocked(now)
	switch b := t.blocked; {
	case b == nil:
	case now >= b.refuseAt:
		if claimAnswer(&b.query.claimed) {
			r.answer(b.query.done, nil, errMachineHung)
		}
	default:
		for _, m := range r.membership.Members() {
			mayRunTrial := b.runner == 0 || b.runner == m.ID
			if m.ID != r.shared.identity.Server && mayRunTrial {
				r.sendNotice(m, topicTrial, trialNotice{Step: trialAsk, ID: b.id, Index: r.applier.Applied()})
			}
		}
	}
}

func (t *queryTrials) deadline() time.Duration { return cmp.Or(t.nextAt, raft.Never) }

// findBlocked brings t.blocked up to date. A caller in this process cannot move on, so its query gets no trial. Nor does
// one that has followed leadership to this server, because it was already slow on another.
func (t *queryTrials) findBlocked(now time.Duration) {
	r := t.r
	h, hangs := r.node.Hung()
	switch q := r.reads.runningQuery(); {
	case !hangs || q == nil: // No query is blocked.
		t.blocked = nil
	case q.inProcess || r.hang.followsLeadership(r.hang.step()):
		t.blocked = nil
	case t.blocked == nil || t.blocked.query != q:
		t.blocked = &blockedQuery{
			query: q, id: trialID(r.shared.options.runID) + trialID(now), since: h.Since,
			refuseAt: now + stuckTimeoutsLong*r.group.ElectionTimeoutMax, // unless a trial begins
		}
	}
}

// isRunning reports whether the state machine is in the trial of another server's query.
func (t *queryTrials) isRunning() (running bool) {
	if !isQuery(t.r.hang.step().job) {
		return false // This spares a search through all queued reads.
	}
	if q := t.r.reads.runningQuery(); q != nil {
		_, running = q.done.(*trial)
	}
	return running
}

// receive handles a trialNotice.
func (t *queryTrials) receive(now time.Duration, m *raft.Message, body []byte) error {
	var n trialNotice
	if err := wire.DecodeClientValue(body, &n); err != nil {
		return err
	}
	if _, isMember := t.r.membership.Find(m.From, m.FromStore); !isMember {
		return nil
	}
	if n.Step == trialAsk || n.Step == trialRun {
		t.serve(now, m, n)
		return nil
	}
	t.findBlocked(now)
	switch b := t.blocked; {
	case b == nil || b.id != n.ID:
	case n.Step == trialOffer:
		t.acceptOffer(now, m, n)
	case n.Step == trialReturned:
		b.refuseAt = min(b.refuseAt, b.since+trialFactor*(now-b.beganAt))
	}
	return nil
}

// acceptOffer sends the query to the first follower that offers. A slow trial on the leader blocks the writes, so the
// leader is the last resort, and only for a query that its client has meant for a leader.
func (t *queryTrials) acceptOffer(now time.Duration, m *raft.Message, n trialNotice) {
	r, b := t.r, t.blocked
	isFollower := r.leader != 0 && m.From != r.leader
	mayUseLeader := b.query.leaderOnly && now >= b.since+stuckTimeouts*r.group.ElectionTimeoutMax
	isSuitable := isFollower || mayUseLeader
	// The runner is chosen only once. Otherwise a query that is slow everywhere would block one server after another.
	if b.runner == 0 && isSuitable {
		b.runner, b.runnerRun = m.From, m.FromRun
		b.beganAt, b.refuseAt = now, raft.Never
	}
	if m.From == b.runner && m.FromRun == b.runnerRun && now >= b.resendAt {
		b.resendAt = now + r.timeoutMax()
		n.Step, n.Query = trialRun, b.query.query
		r.sendNotice(senderOf(m), topicTrial, n)
	}
}

// serve handles a notice from the server with the blocked query.
func (t *queryTrials) serve(now time.Duration, m *raft.Message, n trialNotice) {
	r, known := t.r, t.latest[m.From]
	_, hangs := r.node.Hung()
	servesReads := !r.witness.on && r.lag.err == nil && r.quarantine.refusal == nil
	// On an older state, the query might return quickly although it is slow on the state that the asking server has.
	hasCaughtUp := r.applied >= n.Index
	canRun := !hangs && servesReads && hasCaughtUp
	switch {
	case known != nil && known.id == n.ID && !known.refused.Load():
		if known.returned.Load() {
			r.sendNotice(senderOf(m), topicTrial, trialNotice{Step: trialReturned, ID: n.ID})
		}
	case !canRun:
	case n.Step == trialAsk:
		n.Step = trialOffer
		r.sendNotice(senderOf(m), topicTrial, n)
	default:
		if t.latest == nil {
			t.latest = make(map[raft.ServerID]*trial)
		}
		begun := &trial{id: n.ID}
		t.latest[m.From] = begun
		r.reads.handle(now, []query{{query: n.Query, consistency: Consistency{Level: Bounded, MinIndex: n.Index}, inProcess: true, done: begun}})
	}
}
