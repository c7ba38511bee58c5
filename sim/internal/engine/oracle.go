package engine

import (
	"slices"
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// oracle records what has happened in the whole cluster since the start of the run. Crashes do not affect it.
type oracle struct {
	world  *world
	groups []*groupOracle
	ops    []*op // ops[0] is call number 1
}

// groupOracle is the oracle's record of one group.
type groupOracle struct {
	world      *world
	group      raft.GroupID
	resultMax  int
	logs       []*logModel // logs[0] belongs to host 1
	chainCache map[*byte][]uint64

	leaders         map[raft.Term]int // the number of the host that led each term
	termMax         raft.Term
	votes           map[voterTerm]storeRef
	votesCast       map[castVote]bool
	transferTargets map[castVote]bool // the servers that the leader of each term has asked to take over
	entries         map[entryID]entryInfo
	committedChains []uint64 // the chain hash at each index that any server has committed; 0 if unknown
	commitMax       raft.Index
	commitByTerm    map[raft.Term]raft.Index // the highest index that the leader of each term has committed
	committedTerms  []raft.Term              // by index
	commandIndexes  map[uint32]raft.Index    // the log index of each committed command, by command number

	snapshots map[raft.Index]raft.SnapshotMeta // the snapshots that logs have pointed to, by index

	messages int // number of messages that the group's replicas have sent
	offers   map[snapshotOffer]bool

	memberships            []raft.MembershipAt // the committed memberships, in order
	stageFault             *StageFault         // the fault that waits for a stage of a membership change, or nil
	leaderWaiters          []func()            // retries of admin requests, to run when a leader is elected
	duplicateIDScenarioRan bool                // a duplicateIDScenario has been started for this group

	changes          []change // the changes of the state machine, in order
	keys             [keysMax]keyHistory
	acknowledged     uint64            // the highest change count in any answer to a caller
	acknowledgements []acknowledgement // each increase of acknowledged, with its time

	upload    wire.Upload // the rollback upload that is open as of the latest committed entry
	rollbacks []*rollback // the rollbacks whose last entry is committed, in order
	// sessionsFirstUsed holds the index of the first committed command of each session.
	sessionsFirstUsed map[uint64]raft.Index

	rules           []rulesAt // the committed upgrade entries, in order
	versionAppended uint64    // the highest version in any upgrade entry, committed or not
	levelAppended   uint64    // likewise, the highest level
	actionsSent     [len(actionNames)]bool

	levelZeroHolders []raft.Member // the leaders that have acknowledged a hold at level 0
	hashedRuns       []raft.RunID  // the process runs that have hashed their state

	defect *defect // nil until a defect is injected
}

type voterTerm struct {
	store raft.StoreID
	term  raft.Term
}

// castVote is a vote that was cast at some time, even if the voter's store has lost it since.
type castVote struct {
	voterTerm
	to storeRef
}

// storeRef identifies a server and its store, for example as the recipient of a vote.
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
	chain           uint64
	kind            raft.Kind
	time            int64
	number          uint32    // the number of the command; 0 for other entries
	session         uint64    // the session of the command; 0 if it has none
	body            []byte    // nil for a command
	encoded         []byte    // the entry as it is in the log
	isAutomaticRise bool      // the entry raises the level of a group that is not new, and no operator has asked for that
	admission       admission // zero unless the leader that appended the command has an admission check
}

// replicaState is the part of a replica's status that the checks use.
type replicaState struct {
	role                raft.Role
	term, lastTerm      raft.Term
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
	lease, quiet        bool
	leaseEnd            time.Duration
	raisedTimeout       time.Duration
}

func (r *replica) currentState() replicaState {
	st := r.core.Status()
	l := replicaState{
		role: st.Role, term: st.Term, leader: st.Leader, commit: st.Commit, applied: st.Status.Applied, first: st.First, next: st.Next,
		snapshot: st.Snapshot, time: st.ClusterTime, uncommitted: st.Uncommitted.Bytes, unapplied: st.Unapplied.Bytes,
		born: st.Born, needsSnapshot: st.NoSnapshot != nil, tail: st.TailBytes, membership: st.Status.Membership, membershipIndex: st.Status.MembershipIndex, lease: st.Lease,
		leaseEnd: st.LeaseEnd, quiet: st.Quiet, lastTerm: st.LastTerm, raisedTimeout: st.RaisedTimeout,
	}
	for k := range st.Progress {
		l.inflight = max(l.inflight, int64(st.Progress[k].InflightBytes))
	}
	return l
}

// observedState is a replica's state at its last check, together with facts about the current turn.
type observedState struct {
	replicaState
	verifiedIndex raft.Index // the messages of this turn verify the log up to this index
	truncated     bool       // the log has been truncated since the process started
	observedFetch *core.FetchJob
	stopped       bool
}

func (s *observedState) reset(r *replica) { *s = observedState{replicaState: r.currentState()} }

func newOracle(w *world) *oracle {
	o := &oracle{world: w}
	for g := range w.plan.Groups {
		og := &groupOracle{
			world: w, group: raft.GroupID(g + 1), resultMax: int(w.plan.Limits.ResultBytesMax), chainCache: map[*byte][]uint64{},
			leaders: map[raft.Term]int{}, votes: map[voterTerm]storeRef{}, votesCast: map[castVote]bool{}, transferTargets: map[castVote]bool{}, entries: map[entryID]entryInfo{},
			committedChains: make([]uint64, 1, 512), commitByTerm: map[raft.Term]raft.Index{}, commandIndexes: map[uint32]raft.Index{},
			snapshots: map[raft.Index]raft.SnapshotMeta{}, offers: map[snapshotOffer]bool{}, sessionsFirstUsed: map[uint64]raft.Index{},
		}
		o.groups = append(o.groups, og)
	}
	return o
}

// recordFormat resets the log models of a formatted store. The old contents are kept in beforeLoss, because the store's
// earlier acknowledgements were valid and still count.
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

// checkStoreAtStart compares a store with its log model after a restart. The store must contain every completed save.
// It may also contain a prefix of the saves that were in progress, each of them in full.
func (o *oracle) checkStoreAtStart(h *host, group raft.GroupID) error {
	if o.world.volumes != nil {
		return nil
	}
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
			o.world.fail(checkDurable, "server %d group %d: the store has term %d, log %d to %d, snapshot %d, but the server had saved term %d, log to %d, snapshot %d (%d updates were in progress)",
				h.id, group, st.Hard.Term, st.First, st.Next, st.Snapshot.Index, m.durable.hard.Term, m.durable.next(), m.durable.snapshot.Index, len(m.pending))
			return nil
		}
		found.apply(g, &m.pending[k])
		if k == 0 {
			o.world.countSituation(sawTornSave)
		}
	}
	found.first = st.First
	m.durable, m.requested, m.pending = found, found.clone(), nil
	return nil
}

// matches reports whether the state loaded from a store agrees with the image.
func (m *logImage) matches(st *persistentlog.State) bool {
	_, chain, _ := m.entryAt(m.next() - 1)
	return m.hard == st.Hard && m.next() == st.Next && chain == st.Chain && m.snapshot.Index == st.Snapshot.Index && m.snapshot.IsSyncPoint() == st.Snapshot.IsSyncPoint() &&
		m.bootstrapped == !st.Birth.IsZero()
}

// writeSaves writes a batch of saves with one call of Save, and records them as pending in the log models.
func (h *host) writeSaves(call []queuedSave) error {
	updates := make([]persistentlog.Update, len(call))
	for i, q := range call {
		updates[i] = q.job.Update()
		q.replica.log.pending = append(q.replica.log.pending, updates[i])
	}
	return h.store.log().Save(updates)
}

// recordDurableSave records that a save has become durable.
func (o *groupOracle) recordDurableSave(r *replica, j *core.SaveJob) {
	if o.world.volumes != nil {
		return
	}
	u := j.Update()
	r.log.durable.apply(o, &u)
	r.log.pending = r.log.pending[1:]
}

// recordIncomingMessages records the index up to which the messages of the coming turn verify the replica's log.
func (o *groupOracle) recordIncomingMessages(r *replica) {
	r.seen.verifiedIndex = r.heldIndex
	for i := range r.inputs.Messages {
		m := &r.inputs.Messages[i]
		r.recordContact(m)
		switch m.Type {
		case raft.MessageAppendRequest:
			r.seen.verifiedIndex = max(r.seen.verifiedIndex, m.Next-1)
		case raft.MessageHeartbeatRequest:
			r.seen.verifiedIndex = max(r.seen.verifiedIndex, m.PrevIndex)
		case raft.MessageNotice:
			r.recordCommitNotice(m)
		case raft.MessageSnapshotOffer:
			r.host.feedRecords().recordCut(o.group, m.Snapshot.Index+1)
			r.seen.verifiedIndex = max(r.seen.verifiedIndex, m.Snapshot.Index)
		}
	}
	if !r.hasAcknowledged {
		r.heldIndex = r.seen.verifiedIndex
	}
}

// checkTurn checks a replica after a turn.
func (o *groupOracle) checkTurn(r *replica, work *core.Work) {
	w := o.world
	if r.core.Err() != nil {
		if len(work.Sends) > 0 || len(work.Jobs) > 0 {
			w.fail(checkStoppedSendsNothing, "server %v group %d sends %d messages", r.host, o.group, len(work.Sends))
		}
		r.seen.stopped = true
		return
	}
	if o.world.volumes != nil {
		return
	}
	st := r.currentState()
	for _, j := range work.Jobs {
		if save, ok := j.(*core.SaveJob); ok {
			o.checkRequestedSave(r, &st, save.Update())
		}
	}
	for _, c := range turnChecks {
		if err := c.afterTurn(r, &st); err != nil {
			w.fail(c, "server %v group %d: %v", r.host, o.group, err)
		}
	}
	o.observeTurn(r, &st, work)
	o.checkLeadershipEvents(r, &st, work)
	r.observeQuiet(&st)
	o.checkFeed(r, &st, work)
	cut, asked := r.seen.truncated, r.seen.observedFetch
	r.recordEndedVotes(&st)
	r.seen = observedState{replicaState: st, truncated: cut, observedFetch: asked}
}

// checkRequestedSave checks an update that a turn wants to save, and applies it to the log model.
func (o *groupOracle) checkRequestedSave(r *replica, st *replicaState, u persistentlog.Update) {
	w, m := o.world, &r.log.requested
	r.recordNeeded(st, &u)
	if u.Snapshot != nil {
		r.seen.verifiedIndex = max(r.seen.verifiedIndex, u.Snapshot.Index)
		o.checkSnapshotMeta(r, u.Snapshot)
	}
	if u.Installed {
		w.countSituation(sawSnapshotInstalled)
		r.observeStreamedInstall(u.Snapshot)
		if !r.host.isAmong(r.seen.membership.Voters) {
			r.host.installedAsNonVoter = true
			w.countSituation(sawNewMemberInstalled)
		}
		if len(r.log.pending) > 0 || len(r.host.writer.queue) > 0 {
			w.countSituation(sawInstallDuringSaves)
		}
		for _, q := range slices.Concat(r.host.writer.inFlight, r.host.writer.queue) {
			if q.replica == r && q.truncatesLog() {
				w.countSituation(sawInstalledOverTruncation)
			}
		}
	}
	if len(u.Blocks) > 0 && u.Blocks[0].First() < m.next() && !u.Installed {
		r.seen.truncated = true
		w.countSituation(sawTruncation)
		if st.role == raft.RoleLeader && r.seen.role == raft.RoleLeader && st.term == r.seen.term {
			w.fail(checkAppendOnly, "server %v group %d is leader of term %d, but replaces its own entry %d", r.host, o.group, st.term, u.Blocks[0].First())
		}
	}
	if u.Hard != nil && u.Hard.Lost && !m.hard.Lost && !r.host.mayHaveLostEntries() {
		w.fail(checkLostLog, "server %v group %d reports lost log entries, although no fault has removed any", r.host, o.group)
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

// checkAppendedBlock checks a block that is being appended to a log.
func (o *groupOracle) checkAppendedBlock(r *replica, st *replicaState, b *raft.Block) {
	w := o.world
	before, _, ok := r.log.requested.entryAt(b.First() - 1)
	if b.Term() > st.term || ok && before > b.Term() {
		w.fail(checkTerms, "server %d group %d: entry %d has term %d after an entry of term %d, and the server is in term %d",
			r.host.id, o.group, b.First(), b.Term(), before, st.term)
	}
	if previous := o.entries[entryID{b.First() - 1, before}]; ok && b.Time() < previous.time {
		o.world.fail(checkMonotonic, "server %v group %d: cluster time decreases at entry %d", r.host, o.group, b.First())
	}
	at := entryID{b.First(), b.Term()}
	var bodies []entryInfo
	for _, chain := range o.chainsOf(b) {
		was, known := o.entries[at]
		if known && was.chain != chain {
			w.fail(checkMatching, "server %v group %d: there are two different logs up to index %d, term %d", r.host, o.group, at.index, at.term)
		}
		if !known {
			if bodies == nil {
				bodies = describeEntries(b)
			}
			info := bodies[at.index-b.First()]
			info.chain = chain
			o.checkNewEntry(r, st, &info)
			o.entries[at] = info
		}
		at.index++
	}
}

// describeEntries returns the oracle's record of each entry in a block, without the chain hashes.
func describeEntries(b *raft.Block) []entryInfo {
	list := make([]entryInfo, 0, b.Meta().Count)
	for body := range b.Entries() {
		e := entryInfo{kind: b.Kind(), time: b.Time(), encoded: body}
		if e.kind != raft.KindCommand {
			e.body = body
		} else if c, err := wire.DecodeCommand(body); err == nil && len(c.Command) >= commandBytes {
			e.number, e.session = decodeCommand(c.Command).number, c.Session
		}
		list = append(list, e)
	}
	return list
}

// recordCommit records the first time that any server commits an index.
func (o *groupOracle) recordCommit(i raft.Index, term raft.Term, chain uint64) {
	for raft.Index(len(o.committedChains)) <= i {
		o.committedChains = append(o.committedChains, 0)
	}
	for raft.Index(len(o.committedTerms)) <= i {
		o.committedTerms = append(o.committedTerms, 0)
	}
	o.committedChains[i], o.committedTerms[i] = chain, term
	o.commitMax = max(o.commitMax, i)
	e := o.entries[entryID{i, term}]
	o.modelUpload(i, &e)
	o.modelRules(i, &e)
	if o.sessionsFirstUsed[e.session] == 0 {
		o.sessionsFirstUsed[e.session] = i
	}
	if n := e.number; n != 0 {
		if _, twice := o.commandIndexes[n]; twice {
			o.world.countSituation(sawDuplicateCaught)
		}
		o.commandIndexes[n] = i
	}
}

// checkSnapshotMeta checks a snapshot that a log is about to point to.
func (o *groupOracle) checkSnapshotMeta(r *replica, s *raft.SnapshotMeta) {
	o.checkSnapshotMembership(r, s)
	if s.Index < raft.Index(len(o.committedChains)) && o.committedChains[s.Index] != 0 && o.committedChains[s.Index] != s.Chain {
		o.world.fail(checkSnapshot, "server %v group %d: the snapshot at %d is not the state of the committed entries", r.host, o.group, s.Index)
	}
	if s.IsSyncPoint() {
		o.checkSyncPoint(r, s)
		return
	}
	if was, ok := o.snapshots[s.Index]; ok && !was.Same(*s) && o.world.plan.user == nil && o.defect == nil {
		o.world.fail(checkSnapshot, "server %v group %d: the snapshot at %d has %d bytes with checksum %08x, but on another server %d with %08x",
			r.host, o.group, s.Index, s.Size, s.Checksum, was.Size, was.Checksum)
	}
	o.snapshots[s.Index] = *s
	if s.Index > o.commitMax {
		o.world.fail(checkSnapshot, "server %v group %d: there is a snapshot at %d, but only %d is committed", r.host, o.group, s.Index, o.commitMax)
	}
}
