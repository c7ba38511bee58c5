package replica

import (
	"cmp"
	"slices"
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

const (
	// trialFactor is how many times longer than its trial a query may take. It allows for unequal servers.
	trialFactor = 4
	// viewTrialFactor is trialFactor for a query on a view, which may also share its processor.
	viewTrialFactor = trialFactor * queriesPerProcessor
	// trialsMax limits the trials that one server asks for at once, which leaves their runners most of their slots.
	trialsMax = querySlotsMin / 4
)

// queryTrials asks for the trials of this server's blocked queries, and runs those of other servers.
type queryTrials struct {
	basePart
	views ViewQueries // nil unless queries run on views

	blocked    []*blockedQuery // the queries of clients that hang, oldest first
	nextAt     time.Duration   // when to look at the running queries again; zero unless one may hang
	transferAt time.Duration   // the earliest time at which hung queries may move leadership again

	latest map[raft.ServerID][]*trial // by the server that has asked for them
}

// ViewQueries describes the queries that run on views. A query is slow once it has run for an election timeout.
type ViewQueries interface {
	// HasSlowQuery is cheap, and may be out of date. The replica gets a turn when it changes.
	HasSlowQuery() bool
	SlowQueries(now time.Duration) []RunningQuery
	// StarvedFor returns for how long the same queries have taken all slots, if that has kept out one that needs the
	// leader.
	StarvedFor(now time.Duration) time.Duration
}

// RunningQuery is one run of a query.
type RunningQuery struct {
	query  *Query
	number uint64        // tells it from an earlier query at the same address
	index  raft.Index    // the last entry that it sees
	Began  time.Duration // in the apply queue: when the state machine last made progress
}

// blockedQuery is a client's query that runs in a hung state machine, or on a view for an election timeout.
type blockedQuery struct {
	RunningQuery
	id       trialID
	refuseAt time.Duration

	runner            raft.ServerID // the one server that may run the trial; zero until one has offered
	runnerRun         raft.RunID    // its process run, so that the query does not block it again after a restart
	beganAt, resendAt time.Duration // when the runner was first sent the query, and may be sent it again
}

// trial is the Completion of a query that runs for another server.
type trial struct {
	id                trialID
	askedAt           time.Duration // used only in turns
	returned, refused atomic.Bool
	unwanted          atomic.Bool // its server no longer asks about it
}

// Complete implements Completion.
func (t *trial) Complete(_ []byte, err error) {
	if err == nil || wire.ClassOf(err) != wire.ClassRefused {
		t.returned.Store(true)
	} else {
		t.refused.Store(true)
	}
}

// turn refuses the blocked queries, or asks the other servers about them. It keeps asking, because any notice may be lost.
func (t *queryTrials) turn(now time.Duration) {
	r := t.r
	if !t.mayHang() || r.group.NoQueryTrials {
		t.blocked, t.nextAt = nil, 0
		return
	}
	if now < t.nextAt {
		return
	}
	t.nextAt = now + r.group.HeartbeatInterval
	t.endUnwanted(now)
	t.findBlocked(now)
	for _, b := range t.blocked {
		if now >= b.refuseAt {
			t.refuse(b)
		} else {
			t.ask(b)
		}
	}
}

// endUnwanted ends the trials on views whose queries no longer run, because each keeps old rows alive.
func (t *queryTrials) endUnwanted(now time.Duration) {
	for _, trials := range t.latest {
		for _, known := range trials {
			known.unwanted.Store(now-known.askedAt > 2*t.r.timeoutMax())
		}
	}
}

func (t *queryTrials) ask(b *blockedQuery) {
	r := t.r
	for _, m := range r.membership.Members() {
		mayRunTrial := b.runner == 0 || b.runner == m.ID
		if m.ID != r.shared.identity.Server && mayRunTrial {
			r.sendNotice(m, topicTrial, trialNotice{Step: trialAsk, ID: b.id, Index: b.index})
		}
	}
}

func (t *queryTrials) mayHang() bool {
	if t.views != nil {
		return t.views.HasSlowQuery()
	}
	return t.r.hang.callsFailed
}

// refuse gives a query back to its client, but lets moveLeadership finish first.
func (t *queryTrials) refuse(b *blockedQuery) {
	r := t.r
	if b.query.LeaderOnly && r.node.Status().Transferring {
		return
	}
	if claimAnswer(&b.query.claimed) {
		r.answer(b.query.Done, nil, b.query.refusedWith(errMachineHung))
	}
}

// moveLeadership begins a transfer if queries on views hang, and their clients would come back to the leader. Those queries
// block no command, so nothing else would move it.
func (t *queryTrials) moveLeadership(now time.Duration) {
	r := t.r
	mayTransfer := r.role == raft.RoleLeader && now >= t.transferAt
	if t.views == nil || !mayTransfer || !t.views.HasSlowQuery() {
		return
	}
	isDue := func(b *blockedQuery) bool { return now >= b.refuseAt }
	if slices.ContainsFunc(t.blocked, isDue) {
		t.findBlocked(now) // The query may have returned since.
	}
	hangsOnlyHere := slices.ContainsFunc(t.blocked, func(b *blockedQuery) bool { return isDue(b) && b.query.LeaderOnly })
	pause := stuckTimeouts * r.group.ElectionTimeoutMax
	if !hangsOnlyHere && t.views.StarvedFor(now) < pause {
		return
	}
	if _, isReady := r.node.Successor(0); isReady && r.node.TransferLeadership(now, 0) == nil {
		t.transferAt = now + pause
	}
}

func (t *queryTrials) deadline() time.Duration { return cmp.Or(t.nextAt, raft.Never) }

func (t *queryTrials) hasOpenWork() bool { return len(t.blocked) > 0 }

// findSlow returns the running queries that may hang.
func (t *queryTrials) findSlow(now time.Duration) []RunningQuery {
	r := t.r
	if t.views != nil {
		return t.views.SlowQueries(now)
	}
	// A query that has followed leadership to this server was already slow on another.
	h, hangs := r.node.Hung()
	if q := r.reads.runningQuery(); hangs && q != nil && !r.hang.followsLeadership(r.hang.step()) {
		return []RunningQuery{{query: q, index: r.applier.Applied(), Began: h.Since}}
	}
	return nil
}

// findBlocked brings t.blocked up to date. A caller in this process cannot move on, so its query gets no trial.
func (t *queryTrials) findBlocked(now time.Duration) {
	r := t.r
	slow := slices.DeleteFunc(t.findSlow(now), func(q RunningQuery) bool { return q.query.isLocal() || atomic.LoadUint32(&q.query.claimed) != 0 })
	slices.SortFunc(slow, func(a, b RunningQuery) int { return cmp.Compare(a.number, b.number) })
	var blocked []*blockedQuery
	for _, q := range slow[:min(len(slow), trialsMax)] {
		if i := slices.IndexFunc(t.blocked, func(b *blockedQuery) bool { return b.query == q.query && b.number == q.number }); i >= 0 {
			blocked = append(blocked, t.blocked[i])
			continue
		}
		b := &blockedQuery{RunningQuery: q, id: trialID(r.shared.options.RunID) + trialID(now) + trialID(q.number), refuseAt: raft.Never}
		if t.views == nil { // On a view it blocks nobody else, and may be a long report.
			b.refuseAt = now + StuckTimeoutsLong*r.group.ElectionTimeoutMax // unless a trial begins
		}
		blocked = append(blocked, b)
	}
	t.blocked = blocked
}

// isRunning reports whether the state machine is in the trial of another server's query.
func (t *queryTrials) isRunning() (running bool) {
	if !IsQuery(t.r.hang.step().job) {
		return false // This spares a search through all queued reads.
	}
	if q := t.r.reads.runningQuery(); q != nil {
		_, running = q.Done.(*trial)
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
	i := slices.IndexFunc(t.blocked, func(b *blockedQuery) bool { return b.id == n.ID })
	switch {
	case i < 0:
	case n.Step == trialOffer:
		t.acceptOffer(now, t.blocked[i], m, n)
	case n.Step == trialReturned:
		b, factor := t.blocked[i], time.Duration(trialFactor)
		if t.views != nil {
			factor = viewTrialFactor
		}
		b.refuseAt = min(b.refuseAt, b.Began+factor*(now-b.beganAt))
	}
	return nil
}

// acceptOffer sends the query to the first follower that offers. Without views, a slow trial on the leader blocks the
// writes. So the leader is the last resort, and then only for a query that its client has meant for a leader.
func (t *queryTrials) acceptOffer(now time.Duration, b *blockedQuery, m *raft.Message, n trialNotice) {
	r := t.r
	isFollower := r.leader != 0 && m.From != r.leader
	mayUseLeader := (b.query.LeaderOnly || t.views != nil) && now >= b.Began+stuckTimeouts*r.group.ElectionTimeoutMax
	isSuitable := isFollower || mayUseLeader
	// The runner is chosen only once. Otherwise a query that is slow everywhere would block one server after another.
	if b.runner == 0 && isSuitable {
		b.runner, b.runnerRun = m.From, m.FromRun
		b.beganAt, b.refuseAt = now, raft.Never
	}
	if m.From == b.runner && m.FromRun == b.runnerRun && now >= b.resendAt {
		b.resendAt = now + r.timeoutMax()
		n.Step, n.Query = trialRun, b.query.Body
		r.sendNotice(SenderOf(m), topicTrial, n)
	}
}

// serve handles a notice from the server with the blocked query.
func (t *queryTrials) serve(now time.Duration, m *raft.Message, n trialNotice) {
	r, earlier := t.r, t.latest[m.From]
	i := slices.IndexFunc(earlier, func(known *trial) bool { return known.id == n.ID && !known.refused.Load() })
	_, hangs := r.node.Hung()
	servesReads := !r.witness.on && r.lag.err == nil && r.quarantine.refusal == nil
	// On an older state, the query might return quickly although it is slow on the state that the asking server has.
	hasCaughtUp := r.applied >= n.Index
	canRun := !hangs && servesReads && hasCaughtUp
	switch {
	case i >= 0:
		earlier[i].askedAt = now
		if earlier[i].returned.Load() {
			r.sendNotice(SenderOf(m), topicTrial, trialNotice{Step: trialReturned, ID: n.ID})
		}
	case !canRun:
	case n.Step == trialAsk:
		n.Step = trialOffer
		r.sendNotice(SenderOf(m), topicTrial, n)
	default:
		if t.latest == nil {
			t.latest = make(map[raft.ServerID][]*trial)
		}
		// Forget the trials that their server no longer asks about.
		slices.SortFunc(earlier, func(a, b *trial) int { return cmp.Compare(b.askedAt, a.askedAt) })
		begun := &trial{id: n.ID, askedAt: now}
		kept := min(len(earlier), trialsMax)
		for _, forgotten := range earlier[kept:] {
			forgotten.unwanted.Store(true)
		}
		t.latest[m.From] = append(earlier[:kept], begun)
		r.reads.handle(now, []Query{{Body: n.Query, Consistency: raft.Consistency{Level: raft.Bounded, MinIndex: n.Index}, InProcess: true, Done: begun}})
	}
}
