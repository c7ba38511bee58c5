package sim

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/replicacore"
)

// oracle is what an observer of the whole cluster has seen since the beginning, crashes or not.
type oracle struct {
	w      *world
	groups []*groupOracle
	ops    []*op // by number, from 1
}

// groupOracle is the part of one group.
type groupOracle struct {
	w          *world
	group      raft.GroupID
	resultMax  int
	logs       []*logModel // by host, from 1
	chainCache map[*byte][]uint64

	leaders         map[raft.Term]int // by term, the host that led it
	termMax         raft.Term
	votes           map[voterTerm]storeRef
	votesCast       map[castVote]bool
	transferTargets map[castVote]bool // who was told to take over from the leader of a term
	entries         map[entryID]entryInfo
	committedChains []uint64 // chain hash behind each index that anyone called committed; 0: not known
	commitMax       raft.Index
	commitByTerm    map[raft.Term]raft.Index // by the leader of a term, the most
	commandIndexes  map[uint32]raft.Index    // of committed commands

	snapshots map[raft.Index]raft.SnapshotMeta // that pointers have named

	messages int // sent by its replicas
	offers   map[snapshotOffer]bool

	memberships            []raft.MembershipAt // that are committed, in order
	stageFault             *StageFault         // nil: none waits
	leaderWaiters          []func()            // of those who wait for a leader
	duplicateIDScenarioRan bool                // two servers of one id have stood for election, or were meant to

	changes          []change // of the application, in order
	keys             [keysMax]keyHistory
	acknowledged     uint64            // the largest count of changes that any client has been told of
	acknowledgements []acknowledgement // when it grew
}

type voterTerm struct {
	store raft.StoreID
	term  raft.Term
}

// castVote is a vote that was ever given, also by a store that has forgotten it since.
type castVote struct {
	voterTerm
	to storeRef
}

// storeRef is whom a vote is for.
type storeRef struct {
	id    raft.ServerID
	store raft.StoreID
}

// snapshotOffer is one snapshot that was offered to one follower after the last fault.
type snapshotOffer struct {
	to    storeRef
	index raft.Index
}

type entryID struct {
	index raft.Index
	term  raft.Term
}

type entryInfo struct {
	chain  uint64
	number uint32 // of the command
}

// replicaState is a replica as it shows itself.
type replicaState struct {
	role                raft.Role
	term                raft.Term
	leader              raft.ServerID
	commit, applied     raft.Index
	first, next         raft.Index
	snapshot            raft.Index
	time                int64
	uncommitted         int64
	unapplied           int64
	tail, inflight      int64
	born, needsSnapshot bool
	membership          raft.Membership
	membershipIndex     raft.Index
	lease               bool
	leaseEnd            time.Duration
}

func (r *replica) currentState() replicaState {
	st := r.core.Status()
	l := replicaState{
		role: st.Role, term: st.Term, leader: st.Leader, commit: st.Commit, applied: st.Status.Applied, first: st.First, next: st.Next,
		snapshot: st.Snapshot, time: st.ClusterTime, uncommitted: st.Uncommitted.Bytes, unapplied: st.Unapplied.Bytes,
		born: st.Born, needsSnapshot: st.NoSnapshot != nil, tail: st.TailBytes, membership: st.Status.Membership, membershipIndex: st.Status.MembershipIndex, lease: st.Lease,
		leaseEnd: st.LeaseEnd,
	}
	for k := range st.Progress {
		l.inflight = max(l.inflight, int64(st.Progress[k].InflightBytes))
	}
	return l
}

// observedState is a replica as the last check left it, and what this turn may bring.
type observedState struct {
	replicaState
	verifiedIndex raft.Index // the messages of this turn verify the log up to here
	truncated     bool       // its log was cut in this life
	observedFetch *replicacore.FetchJob
	stopped       bool
}

func (s *observedState) reset(r *replica) { *s = observedState{replicaState: r.currentState()} }

func newOracle(w *world) *oracle {
	o := &oracle{w: w}
	for g := range w.plan.Groups {
		og := &groupOracle{
			w: w, group: raft.GroupID(g + 1), resultMax: int(w.plan.Limits.ResultBytesMax), chainCache: map[*byte][]uint64{},
			leaders: map[raft.Term]int{}, votes: map[voterTerm]storeRef{}, votesCast: map[castVote]bool{}, transferTargets: map[castVote]bool{}, entries: map[entryID]entryInfo{},
			committedChains: make([]uint64, 1, 512), commitByTerm: map[raft.Term]raft.Index{}, commandIndexes: map[uint32]raft.Index{},
			snapshots: map[raft.Index]raft.SnapshotMeta{}, offers: map[snapshotOffer]bool{},
		}
		o.groups = append(o.groups, og)
	}
	return o
}

// recordFormat forgets what a store held. Its promises of old stay: what it has acknowledged counts as having been there.
func (o *oracle) recordFormat(h *host) {
	for _, g := range o.groups {
		m := g.logs[h.number-1]
		if m.durable.next() > 1 {
			former := m.durable
			m.beforeLoss = &former
		}
		*m = logModel{requested: newImage(), durable: newImage(), beforeLoss: m.beforeLoss, store: h.identity.Store}
	}
}

// checkStoreAtStart holds what a store has after a crash against what its saves have promised: everything that was saved, and of
// what was being saved the first updates, each of them whole.
func (o *oracle) checkStoreAtStart(h *host, group raft.GroupID) error {
	g := o.groups[group-1]
	m := g.logs[h.number-1]
	if m.needsReload {
		return g.reloadLogModel(h)
	}
	st, err := h.store.log().Load(group)
	if err != nil {
		return err
	}
	found := m.durable.clone()
	for k := 0; !found.matches(&st); k++ {
		if k == len(m.pending) {
			o.w.fail(checkDurable, "server %d group %d: the store has term %d, log %d to %d, snapshot %d, but the server had saved term %d, log to %d, snapshot %d (%d updates were in progress)",
				h.id, group, st.Hard.Term, st.First, st.Next, st.Snapshot.Index, m.durable.hard.Term, m.durable.next(), m.durable.snapshot.Index, len(m.pending))
			return nil
		}
		found.apply(g, &m.pending[k])
		if k == 0 {
			o.w.countSituation(sawTornSave)
		}
	}
	found.first = st.First
	m.durable, m.requested, m.pending = found, found.clone(), nil
	return nil
}

// matches reports whether a store holds what the image says.
func (m *logImage) matches(st *persistentlog.State) bool {
	_, chain, _ := m.entryAt(m.next() - 1)
	return m.hard == st.Hard && m.next() == st.Next && chain == st.Chain && m.snapshot.Index == st.Snapshot.Index && m.bootstrapped == !st.Birth.IsZero()
}

// writeSaves has the log write what goes into one call, and notes it.
func (h *host) writeSaves(call []queuedSave) error {
	updates := make([]persistentlog.Update, len(call))
	for i, q := range call {
		updates[i] = q.j.Update()
		q.r.log.pending = append(q.r.log.pending, updates[i])
	}
	return h.store.log().Save(updates)
}

// recordDurableSave notes that a save is durable.
func (o *groupOracle) recordDurableSave(r *replica, j *replicacore.SaveJob) {
	u := j.Update()
	r.log.durable.apply(o, &u)
	r.log.pending = r.log.pending[1:]
}

// recordIncomingMessages notes how far the messages of a turn verify the log.
func (o *groupOracle) recordIncomingMessages(r *replica) {
	r.seen.verifiedIndex = 0
	for i := range r.in.Messages {
		m := &r.in.Messages[i]
		switch m.Type {
		case raft.MessageAppendRequest:
			r.seen.verifiedIndex = max(r.seen.verifiedIndex, m.Next-1)
		case raft.MessageHeartbeatRequest:
			r.seen.verifiedIndex = max(r.seen.verifiedIndex, m.PrevIndex)
		case raft.MessageSnapshotOffer:
			r.seen.verifiedIndex = max(r.seen.verifiedIndex, m.Snapshot.Index)
		}
	}
}

// checkTurn looks at a replica after a turn.
func (o *groupOracle) checkTurn(r *replica, work *replicacore.Work) {
	w := o.w
	if r.core.Err() != nil {
		if len(work.Sends) > 0 || len(work.Jobs) > 0 {
			w.fail(checkStoppedSendsNothing, "server %v group %d sends %d messages", r.h, o.group, len(work.Sends))
		}
		r.seen.stopped = true
		return
	}
	st := r.currentState()
	for _, j := range work.Jobs {
		if save, ok := j.(*replicacore.SaveJob); ok {
			o.checkRequestedSave(r, &st, save.Update())
		}
	}
	for _, c := range turnChecks {
		if err := c.afterTurn(r, &st); err != nil {
			w.fail(c, "server %v group %d: %v", r.h, o.group, err)
		}
	}
	o.observeTurn(r, &st, work)
	o.checkLeadershipEvents(r, &st, work)
	cut, asked := r.seen.truncated, r.seen.observedFetch
	r.previousMembership = r.seen.membership
	r.seen = observedState{replicaState: st, truncated: cut, observedFetch: asked}
}

// checkRequestedSave takes in what a turn wants saved.
func (o *groupOracle) checkRequestedSave(r *replica, st *replicaState, u persistentlog.Update) {
	w, m := o.w, &r.log.requested
	if u.Snapshot != nil {
		r.seen.verifiedIndex = max(r.seen.verifiedIndex, u.Snapshot.Index)
		o.checkSnapshotMeta(r, u.Snapshot)
	}
	if u.Installed {
		w.countSituation(sawSnapshotInstalled)
		if !r.h.isAmong(r.seen.membership.Voters) {
			r.h.installedAsNonVoter = true
			w.countSituation(sawNewMemberInstalled)
		}
		if len(r.log.pending) > 0 || len(r.h.writer.queue) > 0 {
			w.countSituation(sawInstallDuringSaves)
		}
		for _, q := range slices.Concat(r.h.writer.inFlight, r.h.writer.queue) {
			if q.r == r && q.truncatesLog() {
				w.countSituation(sawInstalledOverTruncation)
			}
		}
	}
	if len(u.Blocks) > 0 && u.Blocks[0].First() < m.next() && !u.Installed {
		r.seen.truncated = true
		w.countSituation(sawTruncation)
		if st.role == raft.RoleLeader && r.seen.role == raft.RoleLeader && st.term == r.seen.term {
			w.fail(checkAppendOnly, "server %v group %d is leader of term %d, but replaces its own entry %d", r.h, o.group, st.term, u.Blocks[0].First())
		}
	}
	if u.Hard != nil && u.Hard.Lost && !m.hard.Lost && !r.h.mayHaveLostEntries() {
		w.fail(checkLostLog, "server %v group %d reports lost log entries, although no fault has removed any", r.h, o.group)
	}
	before := len(m.memberships)
	m.apply(o, &u)
	if before > 1 && len(m.memberships) < before && !u.Installed {
		w.countSituation(sawMembershipTruncated)
	}
	for i := range u.Blocks {
		o.checkAppendedBlock(r, st, &u.Blocks[i])
		o.checkAppendedMembership(r, st, &u.Blocks[i])
	}
}

// checkAppendedBlock looks at a block that comes to a log.
func (o *groupOracle) checkAppendedBlock(r *replica, st *replicaState, b *raft.Block) {
	w := o.w
	before, _, ok := r.log.requested.entryAt(b.First() - 1)
	if b.Term() > st.term || ok && before > b.Term() {
		w.fail(checkTerms, "server %d group %d: entry %d has term %d after an entry of term %d, and the server is in term %d",
			r.h.id, o.group, b.First(), b.Term(), before, st.term)
	}
	at := entryID{b.First(), b.Term()}
	var bodies []uint32
	for _, chain := range o.chainsOf(b) {
		was, known := o.entries[at]
		if known && was.chain != chain {
			w.fail(checkMatching, "server %v group %d: there are two different logs up to index %d, term %d", r.h, o.group, at.index, at.term)
		}
		if !known {
			if bodies == nil {
				bodies = commandNumbers(b)
			}
			o.entries[at] = entryInfo{chain, bodies[at.index-b.First()]}
		}
		at.index++
	}
}

// commandNumbers returns the number of each command in a block, zero for other entries.
func commandNumbers(b *raft.Block) []uint32 {
	numbers := make([]uint32, 0, b.Meta().Count)
	for body := range b.Entries() {
		n := uint32(0)
		if b.Kind() == raft.KindCommand {
			if c, err := wire.DecodeCommand(body); err == nil && len(c.Command) >= commandBytes {
				n = decodeCommand(c.Command).number
			}
		}
		numbers = append(numbers, n)
	}
	return numbers
}

// recordCommit notes that an index is committed, for the first time anywhere.
func (o *groupOracle) recordCommit(i raft.Index, term raft.Term, chain uint64) {
	for raft.Index(len(o.committedChains)) <= i {
		o.committedChains = append(o.committedChains, 0)
	}
	o.committedChains[i] = chain
	o.commitMax = max(o.commitMax, i)
	if n := o.entries[entryID{i, term}].number; n != 0 {
		if _, twice := o.commandIndexes[n]; twice {
			o.w.countSituation(sawDuplicateCaught)
		}
		o.commandIndexes[n] = i
	}
}

// checkSnapshotMeta looks at a snapshot that a pointer is to name.
func (o *groupOracle) checkSnapshotMeta(r *replica, s *raft.SnapshotMeta) {
	o.checkSnapshotMembership(r, s)
	if s.Index < raft.Index(len(o.committedChains)) && o.committedChains[s.Index] != 0 && o.committedChains[s.Index] != s.Chain {
		o.w.fail(checkSnapshot, "server %v group %d: the snapshot at %d is not the state of the committed entries", r.h, o.group, s.Index)
	}
	if was, ok := o.snapshots[s.Index]; ok && !was.Same(*s) && o.w.plan.user == nil {
		o.w.fail(checkSnapshot, "server %v group %d: the snapshot at %d has %d bytes with checksum %08x, but on another server %d with %08x",
			r.h, o.group, s.Index, s.Size, s.Checksum, was.Size, was.Checksum)
	}
	o.snapshots[s.Index] = *s
	if s.Index > o.commitMax {
		o.w.fail(checkSnapshot, "server %v group %d: there is a snapshot at %d, but only %d is committed", r.h, o.group, s.Index, o.commitMax)
	}
}
