package engine

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// syncMode says which servers of a durable plan have opted in to snapshots on demand.
type syncMode uint8

const (
	syncNever  syncMode = iota
	syncAlways          // every server opts in at every start
	syncMostly          // each server decides at random at every start whether to opt in
)

// addSyncs enables snapshots on demand in half of the plans with durable state machines, and adds FaultLostState faults
// to those plans.
func (p *Plan) addSyncs(r *rand.Rand) {
	if p.Durable && r.IntN(2) == 0 {
		p.optIn(r)
	}
}

func (p *Plan) optIn(r *rand.Rand) {
	p.Durable, p.syncs = true, pick(r, syncAlways, syncAlways, syncMostly)
	for range r.IntN(4) {
		p.addFault(p.randomFault(r, FaultLostState))
	}
}

// syncingMachine is a durable machine that has opted in to snapshots on demand.
type syncingMachine struct{ durableMachine }

var _ statemachine.DurableSyncer = syncingMachine{}

// durableMachineFor returns the durable state machine for a starting replica. The plan determines whether it uses
// snapshots on demand.
func (r *replica) durableMachineFor(store *machineStore) statemachine.StateMachine {
	w, m := r.host.world, durableMachine{r.machine, store}
	store.syncPointAtStart = 0
	if r.log.durable.snapshot.IsSyncPoint() {
		store.syncPointAtStart = uint64(r.log.durable.snapshot.Index)
	}
	mode := w.plan.syncs
	if r.syncs = mode == syncAlways || mode == syncMostly && chance(w.diskRand, 0.7); r.syncs {
		if r.host.declaresStreams() {
			return streamingMachine{syncingMachine{m}}
		}
		return syncingMachine{m}
	}
	return m
}

// SyncDurable implements statemachine.DurableSyncer.
func (m syncingMachine) SyncDurable(through uint64) error {
	m.checkNotOnTrial("syncs its storage")
	m.store.sync(len(m.store.pending))
	if m.store.durable.index != through {
		m.oracle.world.fail(checkSynced, "server %d must sync entry %d, but its storage is at entry %d", m.server, through, m.store.durable.index)
	}
	return nil
}

// kill returns the storage after the end of the process. The next process reads transactions that a power cut can still
// undo.
func (v *machineStore) kill() *machineStore {
	if !v.lazy {
		return v.crash()
	}
	c := *v
	c.durable.records, c.pending = maps.Clone(v.durable.records), slices.Clone(v.pending)
	return &c
}

// latest returns the state after all transactions, durable or not.
func (v *machineStore) latest() *storedState {
	s := v.durable
	s.records = maps.Clone(s.records)
	for i := range v.pending {
		s.apply(&v.pending[i])
	}
	return &s
}

// loseState deletes the storage of the server's state machines, or replaces it with a copy of age f.For.
func (h *host) loseState(f *Fault) bool {
	w := h.world
	if w.plan.syncs == syncNever || !h.up || h.restartPending || !w.hasSettledMemberships() {
		return false
	}
	h.snapshotCorrupted = true // As with a corrupt snapshot, the server may now need the leader's snapshot.
	if f.N%2 == 0 {
		h.replaceMachineStores(nil, f.For)
		return true
	}
	var copies []*machineStore
	for _, v := range h.store.machineStores {
		copies = append(copies, v.crash())
	}
	formatCount := h.formatCount
	w.after(f.For, func() {
		if !w.faultsEnded && h.up && h.damage == nil && !h.losesWrites && h.formatCount == formatCount && w.hasSettledMemberships() {
			h.replaceMachineStores(copies, randomDuration(w.jobRand, time.Second))
		}
	})
	return true
}

func (w *world) hasSettledMemberships() bool {
	return !slices.ContainsFunc(w.oracle.groups, func(o *groupOracle) bool {
		return len(o.liveMemberships()) > 1 || o.liveMemberships()[0].Changing()
	})
}

// replaceMachineStores stops the server and replaces the storage of its state machines. If copies is nil, the new storage
// is empty.
func (h *host) replaceMachineStores(copies []*machineStore, downFor time.Duration) {
	h.crash(downFor)
	h.world.traceBoth("the storage of the state machines of server %v is lost (replaced by an old copy: %t)", h, copies != nil)
	for g := range h.store.machineStores {
		h.store.machineStores[g] = h.world.newMachineStore()
		if copies != nil {
			h.store.machineStores[g] = copies[g]
		}
	}
	h.lostState = true
}

// mayLackState reports whether a fault explains a state machine that is behind the sync point of its log.
func (h *host) mayLackState() bool { return h.lostState || h.losesWrites }

// mayDelayNextSnapshot reports whether the server has begun a snapshot on demand, and leads a member that still needs one.
// If a fault has spoilt the write or stalled the download, the next attempt comes only after a minute
// (design/storage.md#on-demand).
func (h *host) mayDelayNextSnapshot() bool {
	waits := func(p raft.ProgressStatus) bool { return p.State == raft.ProgressSnapshot }
	return h.up && slices.ContainsFunc(h.replicas, func(r *replica) bool {
		return r.syncs && r.captured && slices.ContainsFunc(r.core.Status().Progress, waits)
	})
}

// checkSyncPoint checks a sync point that a turn wants to save.
func (o *groupOracle) checkSyncPoint(r *replica, point *raft.SnapshotMeta) {
	o.world.countSituation(sawSyncPoint)
	stored := &r.host.store.machineStores[o.group-1].durable
	if stored.index < uint64(point.Index) || stored.machine.onTrial {
		o.world.fail(checkSynced, "server %v group %d saves a sync point at %d, but a power cut would leave its state machine at entry %d (trial: %t)",
			r.host, o.group, point.Index, stored.index, stored.machine.onTrial)
	}
	if !r.core.Status().Upgrade.Finalized {
		o.world.fail(checkSynced, "server %v group %d saves a sync point, which the releases cannot use, before the group is finalized", r.host, o.group)
	}
}

// checkRecoverable checks that a compaction has kept the snapshot to which the log points. The replica would need that
// snapshot after a power cut.
func (o *groupOracle) checkRecoverable(r *replica, j core.Job) {
	h := r.host
	_, compacts := j.(*core.CompactJob)
	if !compacts || !r.syncs && !h.witness || h.snapshotCorrupted || h.mayLackState() || h.expectedDiskError != nil {
		return
	}
	rule := checkSynced
	if h.witness {
		rule = checkWitnessCompacts
	}
	pointer := r.log.durable.snapshot
	if pointer.IsZero() || pointer.IsSyncPoint() {
		return // no file is needed; checkSyncPoint has already verified any sync point
	}
	list, err := h.store.files.List(o.group)
	if err == nil && !slices.ContainsFunc(list, pointer.Same) {
		o.world.fail(rule, "server %v group %d has removed the snapshot at %d, to which its log points", h, o.group, pointer.Index)
	}
}

// checkMissingState fails the run if a replica reports ErrStateMissing although no fault has removed its state.
func (o *groupOracle) checkMissingState(r *replica, err error) {
	if !errors.Is(err, apply.ErrStateMissing) {
		return
	}
	o.world.countSituation(sawStateMissing)
	if !r.host.mayLackState() {
		o.world.fail(checkSynced, "server %v group %d: no fault explains this: %s", r.host, o.group, firstLine(err))
	}
}

// Query implements statemachine.StateMachine.
func (m durableMachine) Query(q []byte) ([]byte, error) {
	if at := m.store.latest().index; at < m.store.syncPointAtStart {
		m.oracle.world.fail(checkStateRegained, "server %d answers a query at entry %d, but had synced entry %d", m.server, at, m.store.syncPointAtStart)
	}
	return m.machine.Query(q)
}

// checkSnapshotsOnDemand runs the scenarios for snapshots on demand, after the faults have ended. It does nothing unless
// every server uses such snapshots.
func (w *world) checkSnapshotsOnDemand() {
	if w.failure != nil || w.plan.syncs != syncAlways {
		return
	}
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	for g, o := range w.oracle.groups {
		members := o.committedMembership().Membership.Members()
		if w.failure != nil || !w.leaderOf(g).core.Status().Upgrade.Finalized || slices.ContainsFunc(members, func(m raft.Member) bool {
			h := w.hostOf(m)
			return !h.up || !h.hasIntactStore() || h.program.lowest > 1
		}) {
			return
		}
	}
	w.checkCommandsCauseNoSnapshot()
	w.checkMemberCatchesUpAfterFullDisks()
	w.checkAllButOneLoseState()
	w.waitFor(convergenceTimeout, checkFilesRemoved, w.leftoverSnapshot)
}

// writeToAllGroups executes some commands in every group.
func (w *world) writeToAllGroups(count int) {
	for ; count > 0 && w.failure == nil; count-- {
		var probes []*op
		w.waitFor(convergenceTimeout, checkLeaderElected, w.missingLeader)
		for g := 0; g < len(w.oracle.groups) && w.failure == nil; g++ {
			probes = append(probes, w.probeGroup(g, CallSet))
		}
		w.waitFor(convergenceTimeout, checkAvailability, func() string { return describeUnanswered(probes) })
	}
}

// checkCommandsCauseNoSnapshot checks that log growth alone triggers no snapshot. It writes more than the smallest
// SnapshotLogBytes while no server needs one.
func (w *world) checkCommandsCauseNoSnapshot() {
	taken := func() (sum int) {
		for _, h := range w.hosts {
			for _, r := range h.replicas {
				sum += r.snapshotsTaken
			}
		}
		return sum
	}
	before := taken()
	w.writeToAllGroups(20)
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	if after := taken(); w.failure == nil && after > before {
		w.fail(checkOnDemand, "%d snapshots were taken, although nobody needed one", after-before)
	}
}

// checkMemberCatchesUpAfterFullDisks stops a member until it is behind, and restarts it while all other disks are full. Once they
// have space, the member must get its snapshot sooner than the minute that a leader waits after a failed attempt.
func (w *world) checkMemberCatchesUpAfterFullDisks() {
	if w.failure != nil || slices.ContainsFunc(w.oracle.groups, func(o *groupOracle) bool {
		return len(o.committedMembership().Membership.Voters) < 3
	}) {
		return
	}
	timeout := w.plan.ElectionTimeoutMax
	absent := w.hostOf(w.oracle.groups[0].committedMembership().Membership.Voters[0])
	setDisksFull := func(full bool) {
		for _, h := range w.hosts {
			if h.up && h != absent {
				h.setDiskFull(full)
			}
		}
	}
	w.traceBoth("server %v stops, and returns when all other disks are full", absent)
	absent.crash(time.Hour)
	w.runUntil(w.now + timeout)
	w.writeToAllGroups(20)
	setDisksFull(true)
	w.runUntil(w.now + timeout)
	absent.start()
	w.runUntil(w.now + 2*timeout)
	setDisksFull(false)
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	w.waitForPreferredLeaders()
}

// checkAllButOneLoseState checks that the groups recover from a restart in which every server loses its state machines'
// storage, except the voter with the shortest log. If no such voter is found, the servers restart with their storage,
// because the next check needs a restart: until then, a server keeps a requested snapshot for ten minutes.
func (w *world) checkAllButOneLoseState() {
	if w.failure != nil {
		return
	}
	voters := w.oracle.groups[0].committedMembership().Membership.Voters
	survivor := w.hostOf(voters[w.plan.Seed%uint64(len(voters))])
	votes, spared := true, true
	for _, o := range w.oracle.groups {
		m := o.committedMembership().Membership
		votes = votes && survivor.isAmong(m.Voters)
		spared = spared && len(m.Voters) > 2
	}
	survivor.crash(time.Hour)
	if spared {
		w.runUntil(w.now + w.plan.ElectionTimeoutMax)
		w.writeToAllGroups(1)
	}
	loses := votes && !slices.ContainsFunc(w.hosts, func(h *host) bool { return h.up && !h.hasEntriesAfter(survivor) })
	for _, h := range w.hosts {
		if h.up && loses {
			h.replaceMachineStores(nil, randomDuration(w.jobRand, time.Second))
		} else {
			h.crash(randomDuration(w.jobRand, time.Second))
		}
	}
	survivor.start()
	w.waitFor(snapshotRecoveryTimeout+30*w.plan.ElectionTimeoutMax, checkStateRegained, w.convergenceCondition())
	w.waitForPreferredLeaders()
}

// hasEntriesAfter reports whether h's logs overlap with those of other. If not, the entries in the gap survive only in a
// state machine, and would be lost with it.
func (h *host) hasEntriesAfter(other *host) bool {
	for _, o := range h.world.oracle.groups {
		state, err := h.store.log().Load(o.group)
		if err != nil || state.First >= o.logs[other.number-1].durable.next() {
			return false
		}
	}
	return true
}

// leftoverSnapshot names a member that still has a snapshot file, or returns "".
func (w *world) leftoverSnapshot() string {
	for _, o := range w.oracle.groups {
		for _, m := range o.committedMembership().Membership.Members() {
			h := w.hostOf(m)
			if h.damage != nil {
				continue // The restart has found what faked syncs had left behind.
			}
			if !h.up {
				return sprintf("server %v is down", h)
			}
			if list, err := h.store.files.List(o.group); len(list) > 0 || err != nil {
				return sprintf("server %v group %d keeps %d snapshots that nobody needs (error: %v)", h, o.group, len(list), err)
			}
		}
	}
	return ""
}
