package replica

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/lineage"
	"github.com/oarlock/oarlock/internal/system/prefetch"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// View is the only way for a Server's goroutines to access a replica. Its methods take TurnMu where they
// need it, unless their comment says that the caller holds it.
type View struct {
	TurnMu   sync.Mutex // held during a turn, and until its work has been started
	core     *Replica
	coreNode *raft.Node // core.node, copied here so that it can be prefetched without first loading core

	lazy lazyInputs
	// The next two fields are what lazy becomes at the end of the running turn.
	lazyKinds uint32
	settled   raft.Index

	ledTerm     atomic.Uint64
	historyHash atomic.Uint64
	voters      atomic.Int32

	voterList atomic.Pointer[[]raft.Member] // the voters; nil except in the default group

	// These fields never change, and their values are safe for concurrent use.
	Inbox      *Inbox
	Options    *GroupOptions
	Applier    *apply.Applier
	bounds     *queueLimits
	readCounts *readCounters
	Ctx        context.Context // cancelled when the replica stops
}

// Load loads the replica from the log. currentStep is that of the group's apply queue.
func (v *View) Load(s *Shared, g GroupOptions, now time.Duration, currentStep func() (j Job, began time.Duration)) error {
	r, err := New(s, g, now)
	if err == nil {
		r.hang.currentStep = currentStep
		*v = View{
			core: r, coreNode: r.node, Options: &r.group, Applier: r.applier, bounds: &r.bounds, readCounts: &r.reads.counts, Ctx: r.ctx,
		}
		v.Inbox = newInbox(&r.bounds, &s.bounds)
		v.Inbox.clock = s.clock
		v.publishHistory()
	}
	return err
}

// WatchViews must precede the first turn.
func (v *View) WatchViews(views ViewQueries) { v.core.trials.views = views }

func (v *View) publishHistory() {
	v.voters.Store(int32(len(v.core.membership.Voters)))
	if v.Options.ID == raft.DefaultGroup {
		if old := v.voterList.Load(); old == nil || !slices.Equal(*old, v.core.membership.Voters) {
			voters := v.core.membership.Voters
			v.voterList.Store(&voters)
		}
	}
	if v.historyHash.Load() != 0 {
		return
	}
	if record := v.coreNode.Bootstrap(); record.Complete {
		v.historyHash.Store(wire.HistoryOf(record))
	}
}

// Discard removes a replica that has had no turn from the server's budgets.
func (v *View) Discard() { v.core.retention.leaveBudgets() }

// SaveLineage writes what a stopped replica has not recorded of its lineage, and reports whether there was any.
func (v *View) SaveLineage() (wasDue bool) {
	v.TurnMu.Lock()
	record, isDue := v.core.lineage.unsavedAtClose()
	v.TurnMu.Unlock()
	if !isDue {
		return false
	}
	s := v.core.shared
	if err := lineage.Write(s.records(), v.Options.ID, record); err != nil && s.logger != nil {
		s.logger.Warn(unsavedLineageError(err).Error(), "group", uint64(v.Options.ID))
	}
	return true
}

// TakeInputs returns the inputs of the next turn. If none has arrived, they are empty, and the turn is optional.
func (v *View) TakeInputs() (in *Inputs, arrived bool) {
	v.lazy.clear()
	if in := v.Inbox.drain(); in != nil {
		return in, true
	}
	return v.Inbox.spare, false // Only turns access the spare inputs.
}

// Turn runs one turn on the result of TakeInputs. wall is the time in nanoseconds since 1970, or 0, and busy is true if
// other groups wait for a turn. again is true if the inbox needs another turn at once. The caller holds TurnMu, and
// calls AllowLazyInputs once it has started the work.
func (v *View) Turn(now time.Duration, wall int64, busy bool, in *Inputs) (w *Work, quiet, again bool) {
	r := v.core
	v.readCounts.levels[raft.Linearizable].Add(uint64(in.sharedRead.extraCallers()))
	in.wall, in.busy = wall, busy
	if r.shared.logBudget.several.Load() {
		r.prefetchTurn(in)
	}
	w = r.turnWithRecover(now, in)
	v.ledTerm.Store(uint64(r.leaderTerm()))
	v.publishHistory()
	r.feed.wake()
	v.lazyKinds, v.settled = r.inputsThatMayWait(w.Deadline)
	holdsProposals, readHold := r.Holds(), r.reads.hold(now)
	v.publishLag()
	releasesReads := v.Inbox.setReadHold(readHold)
	hasProposals := v.Inbox.finishTurn(holdsProposals, in)
	return w, r.quiet.bonded, releasesReads || hasProposals
}

// AllowLazyInputs ends a turn. From then on, JobCanWait and messageCanWait may return true. The caller holds TurnMu.
func (v *View) AllowLazyInputs() { v.lazy.allow(v.lazyKinds, v.settled) }

// StopNotice returns the last message of a replica that has stopped, if any. The caller holds TurnMu.
func (v *View) StopNotice() []raft.Message { return v.core.changes.stopNotice() }

// The following methods wait for the running turn, so neither a turn nor a Completion may call them.

// LogState describes a replica's log between two turns.
type LogState struct {
	First         raft.Index
	SavedCommit   raft.Index // see Replica.SavedCommit
	LastCommitted raft.Index // the commit index, or the applied index if a durable state machine is further ahead
	AppendedBytes int64      // how much the log has grown in this process run
	LacksSpace    bool       // the disk is full or almost full
}

// LogState describes the replica's log.
func (v *View) LogState() LogState {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	r := v.core
	return LogState{
		First: r.node.Status().First, SavedCommit: r.SavedCommit(), LastCommitted: max(r.commit, r.applier.Applied()),
		AppendedBytes: r.retention.sizes.totalBytes, LacksSpace: r.space.Low || r.space.Full,
	}
}

// Status returns the state of the replica and of its inbox.
func (v *View) Status() GroupStatus {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	st := v.core.Status()
	v.Inbox.mu.Lock()
	defer v.Inbox.mu.Unlock()
	st.Lost = v.Inbox.droppedMessages
	return st
}

// Report returns the replica's part of a survey.
func (v *View) Report() wire.ReplicaReport {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	return v.core.report()
}

// Placed is Replica.Placed.
func (v *View) Placed() wire.PlacedReplica {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	return v.core.Placed()
}

// CheckErasable is Replica.CheckErasable.
func (v *View) CheckErasable() error {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	return v.core.CheckErasable()
}

// CheckAbsent is Replica.CheckAbsent.
func (v *View) CheckAbsent(at wire.Position) error {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	return v.core.CheckAbsent(at)
}

// HoldLog keeps the log from being compacted, for a backup with history.
func (v *View) HoldLog() *LogHold {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	return v.core.retention.holdLog()
}

// LogBytes returns the size of the entries that have not been compacted.
func (v *View) LogBytes() int64 {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	l := &v.core.retention
	return l.sizes.totalBytes - l.sizes.bytesBefore(l.compacted+1)
}

// ReplayBytes returns the size of the entries that a restart would execute again.
func (v *View) ReplayBytes() int64 {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	return v.core.snapshots.logBytes
}

// NeedsSnapshotQueue reports whether a paced job must stop pausing, because the replica needs its queue.
func (v *View) NeedsSnapshotQueue() bool {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	return v.core.snapshots.needsQueue()
}

// WatchFeed returns the feed's range of indexes. If the caller must wait for the entry from, it also returns a channel
// that is closed when the caller should check again.
func (v *View) WatchFeed(from raft.Index, wait bool) (_ apply.FeedView, changed <-chan struct{}, needsTurn bool, _ error) {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	return v.core.feed.watch(from, wait)
}

// PlanFeedRead prepares a read of executed entries, which then runs without the lock.
func (v *View) PlanFeedRead(from raft.Index) (*FeedRead, error) {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	return v.core.feed.planRead(from)
}

// ChainBefore returns the chain hash of all entries before index, or 0 if the tail does not have that hash.
func (v *View) ChainBefore(index raft.Index) uint64 {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	t := &v.core.tail
	if index == t.Next {
		return t.Chain
	}
	chain, _, _ := t.ChainBefore(index)
	return chain
}

// Limits returns the group's limits, or zero before its bootstrap.
func (v *View) Limits() raft.GroupLimits {
	v.TurnMu.Lock()
	defer v.TurnMu.Unlock()
	if v.core.bootstrap == nil {
		return raft.GroupLimits{}
	}
	return wire.HigherLimits(apply.LimitsWithDefaults(v.core.bootstrap.Limits), v.core.applier.Rules().Raised)
}

// The following methods use only atomic or constant fields, so they do not wait for a turn.

// LeaderTerm returns the term in which the replica led after its latest turn, or 0.
func (v *View) LeaderTerm() raft.Term { return raft.Term(v.ledTerm.Load()) }

// History returns the hash of the complete bootstrap record, or 0.
func (v *View) History() uint64 { return v.historyHash.Load() }

// VoterCount returns the number of voters.
func (v *View) VoterCount() int { return int(v.voters.Load()) }

// DefaultVoters returns the voters. Call it only for the default group.
func (v *View) DefaultVoters() []raft.Member { return *v.voterList.Load() }

// TailBytes returns the size of the cached entries.
func (v *View) TailBytes() int64 { return v.core.tail.PublishedBytes.Load() }

// MayLackHistoryBase reports whether it is normal that no snapshot can start a backup with history.
func (v *View) MayLackHistoryBase() bool {
	return v.core.snapshots.onDemand() || v.ReplayFrom() != 0
}

// ReplayFrom returns wire.ClientLog.ReplayFrom.
func (v *View) ReplayFrom() raft.Index { return raft.Index(v.core.quarantine.replayFrom.Load()) }

// ReplacedAt returns wire.ClientLog.Replaced.
func (v *View) ReplacedAt() uint64 { return v.core.quarantine.replaced.Load() }

// CheckServable is Replica.CheckServable.
func (v *View) CheckServable(index raft.Index) error { return v.core.CheckServable(index) }

// ReadStream is Replica.ReadStream.
func (v *View) ReadStream(from raft.Member, request transport.ChunkRequest) (transport.Chunk, int64, error) {
	return v.core.ReadStream(from, request)
}

// CommittedMembers returns the members of the newest committed membership.
func (v *View) CommittedMembers() []raft.Member {
	return v.core.CommittedMembership().Membership.Members()
}

// MembersAfter is Replica.MembersAfter.
func (v *View) MembersAfter(done Completion) Completion { return v.core.MembersAfter(done) }

// AdmitStale admits a stale read, and returns its job for the apply queue. It needs no turn.
func (v *View) AdmitStale(q Query) (Job, error) {
	j := v.core.newLocalQueryJob(q)
	if err := v.Inbox.admitLocal(j); err != nil {
		return nil, err
	}
	v.readCounts.levels[raft.Stale].Add(1)
	return j, nil
}

// CountRead counts a linearizable read that the replica does not see.
func (v *View) CountRead() { v.readCounts.levels[raft.Linearizable].Add(1) }

// HasEmptyQueues reports whether nothing waits to be committed or executed.
func (v *View) HasEmptyQueues() bool {
	return v.bounds.uncommitted.bytes.Load() == 0 && v.bounds.unapplied.bytes.Load() == 0
}

// PanicJob returns a finished job that tells the replica of a panic in a query outside any job, or nil if err is
// another error.
func (v *View) PanicJob(err error) Job {
	if j := (&QueryJob{applier: v.Applier}); j.notePanic(err) {
		return j
	}
	return nil
}

// LastBackup returns the time of the last good backup, and within what time an archiver has promised a newer one, or 0.
func (v *View) LastBackup() (at time.Time, lagMax time.Duration) {
	m := v.core.lastBackup.mark()
	return time.Unix(0, m.Time), m.LagMax
}

// StoreLastBackup durably records a backup that ends at the entry last.
func (v *View) StoreLastBackup(last raft.Index, unixNanos int64, lagMax time.Duration) error {
	m := backupMark{Index: last, Time: unixNanos, LagMax: lagMax}
	return v.core.lastBackup.store(v.core.shared.records(), v.Options.ID, m)
}

// NoteBackupAhead records that a backup has entries that this replica lacks. A recovery from the replica would lose
// them.
func (v *View) NoteBackupAhead(last raft.Index) { v.core.lastBackup.ahead.Store(uint64(last)) }

// AddSnapshotPins adds n to the number of backups that need the newest snapshot. It does nothing and returns false
// unless the state machine uses snapshots on demand, because only then can the last snapshot be removed.
func (v *View) AddSnapshotPins(n int32) bool {
	if v.core.snapshots.demand.syncs {
		v.core.snapshots.demand.pins.Add(n)
	}
	return v.core.snapshots.demand.syncs
}

// MarkUnreadable records the last entry that the log cannot read, and reports whether that has changed.
func (v *View) MarkUnreadable(last raft.Index) bool {
	return v.core.retention.unreadable.Swap(uint64(last)) != uint64(last)
}

// Prefetch asks the processor to load the inbox, the replica, its Node and its Applier.
func (v *View) Prefetch() {
	prefetch.Value(v.Inbox)
	prefetch.Value(v.core)
	prefetch.Value(v.coreNode)
	v.Applier.PrefetchStatus()
}

// ElectionTimeout returns the maximum election timeout in force.
func (v *View) ElectionTimeout() time.Duration {
	return max(v.Options.ElectionTimeoutMax, time.Duration(v.core.raisedTimeout.Load()))
}

// publishLag runs after each turn. It tells the inbox whether to refuse new reads, and refuses queued stale reads if the
// replica lags.
func (v *View) publishLag() {
	refusals := v.core.lag.readRefusals
	for _, read := range v.Inbox.setLag(v.core.role != raft.RoleLeader, refusals) {
		if !read.job.started.Load() && claimAnswer(&read.query.claimed) {
			v.readCounts.countBehind(read.query)
			apply.FailCall(read.query.Done, refusals.of(read.query))
		}
	}
}
