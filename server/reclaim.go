package server

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A replica compacts ahead of its own schedule if the server's logBudget asks for that, or if old entries are
// unreadable. Both only name entries that are unwanted. The usual snapshots and compactions then remove them.

// reclaimState tracks the unwanted entries of a replica.
type reclaimState struct {
	share                           logShare
	reportedStored, reportedCounted int64

	due        raft.Index    // the entries up to this one exceed the budget; 0 if none do
	dueBytes   int64         // where they end, on the scale of logSizeIndex
	unreadable atomic.Uint64 // the last unreadable entry, or 0
	compacted  raft.Index    // the log no longer has the entries up to this one

	fallback raft.Index    // the snapshot before the newest one, or 0 if it is unknown
	damaged  raft.Index    // a snapshot that has failed its verification
	retryAt  time.Duration // the earliest time for the next step
}

// joinBudgets makes a new replica share the cache of entries and the log with the others. Its log begins at first.
func (r *replica) joinBudgets(first raft.Index) {
	r.reclaim.compacted = first - 1
	r.shared.tailBudget.Replicas.Add(1)
	r.shared.logBudget.join(&r.reclaim.share, &r.group)
}

func (r *replica) leaveBudgets() {
	r.shared.tailBudget.Replicas.Add(-1)
	r.shared.logBudget.leave(&r.reclaim.share)
}

// A replica reports its size when it has grown by one part in sizeResolution, and its marks are no further apart.
const sizeResolution = 16

// markDistance returns the distance between two marks of the replica's logSizeIndex.
func (r *replica) markDistance() int64 {
	distance := min(markBytesMax, r.group.SnapshotKeepBytes/64)
	if r.shared.logBudget.several.Load() {
		distance = min(distance, max(r.reclaim.reportedCounted/sizeResolution, shareBytesMin/2))
	}
	return distance
}

// reportLogSize runs at the end of each turn.
func (r *replica) reportLogSize() {
	c, sizes := &r.reclaim, &r.snapshot.logSizes
	if !r.shared.logBudget.several.Load() {
		return
	}
	if r.restored {
		r.measureLog()
	}
	sizes.beginAfter(c.compacted, r.tail.Next)
	var stored, counted int64
	if len(sizes.marks) > 0 {
		stored = sizes.totalBytes - sizes.marks[0].bytes
		if counted = stored; c.due != 0 {
			counted = min(stored, sizes.totalBytes-c.dueBytes)
		}
	}
	grown := counted - c.reportedCounted
	if stored < c.reportedStored || grown < 0 || grown > c.reportedCounted/sizeResolution || stored-c.reportedStored > c.reportedStored/sizeResolution {
		c.reportedStored, c.reportedCounted = stored, counted
		r.shared.logBudget.report(&c.share, stored, counted)
	}
}

// takeBudgetRequest turns the size that the budget allows into an index.
func (r *replica) takeBudgetRequest() {
	c, sizes := &r.reclaim, &r.snapshot.logSizes
	keep := r.shared.logBudget.takeRequest(&c.share)
	c.due, c.dueBytes, c.reportedCounted = r.tail.Next-1, sizes.totalBytes, keep
	if k := slices.IndexFunc(sizes.marks, func(m logMark) bool { return sizes.totalBytes-m.bytes <= keep }); k >= 0 {
		c.due, c.dueBytes = sizes.marks[k].index-1, sizes.marks[k].bytes
	}
}

// lastUnreadable returns the last unreadable entry, once it is executed. Until then no snapshot can cover it, and the
// attempt to execute it stops the server like any other damage.
func (r *replica) lastUnreadable() raft.Index {
	if last := raft.Index(r.reclaim.unreadable.Load()); last <= r.applied {
		return last
	}
	return 0
}

// reclaimLimit returns the last unwanted entry that may be deleted now, provided that snapshots cover it.
func (r *replica) reclaimLimit(now time.Duration) raft.Index {
	through := min(r.reclaim.due, r.applied)
	// With snapshots on demand, a member that has fetched a large state must not have to fetch it again.
	if through > 0 && (!r.shared.logBudget.overdrawn() || r.snapshot.demand.catchUpBytes > 0) {
		through = min(through, r.node.KeepFrom(now, r.memberTimeout())-1)
	}
	return max(through, r.lastUnreadable())
}

// mustFreeLog reports whether unwanted entries follow the pointer, and can no longer wait for the users of its file.
func (r *replica) mustFreeLog() bool {
	newest := r.snapshot.newestIndex
	return r.lastUnreadable() > newest || r.reclaim.due > newest && r.shared.logBudget.overdrawn()
}

// reclaimDeadline returns when reclaimLog has work to do, or raft.Never.
func (r *replica) reclaimDeadline() time.Duration {
	c, s := &r.reclaim, &r.snapshot
	switch {
	case c.share.asked.Load():
		return 0
	case max(min(c.due, r.applied), r.lastUnreadable()) <= c.compacted:
		return raft.Never
	case s.running || s.compactions > 0 || !r.restored || !r.restoring.IsZero() || r.holdsSnapshots():
		return raft.Never // the end of each of these causes a turn
	}
	return c.retryAt
}

// reclaimLog takes the next step towards deleting the unwanted entries. It runs before the Node's actions.
func (r *replica) reclaimLog(now time.Duration) {
	c, s := &r.reclaim, &r.snapshot
	if c.share.asked.Load() {
		r.takeBudgetRequest()
	}
	if now < r.reclaimDeadline() {
		return
	}
	c.retryAt = now + r.group.ElectionTimeoutMax
	through := r.reclaimLimit(now)
	switch {
	case r.isLogHeld() || r.isUploading() || r.mayBeWrongProgram():
	case r.schedulesOnDemand():
		s.wanted = s.wanted || through > c.compacted || r.mustFreeLog()
	case through <= c.compacted: // a member still needs the entries
	case through <= c.fallback:
		c.fallback = 0 // if that snapshot is damaged or gone, the next step takes a new one
		r.startCompaction(now, s.newestIndex, jobPace{})
	case r.applied > s.newestIndex:
		s.wanted = s.wanted || s.failures == 0 // a failed snapshot is repeated at its own pace
	case !r.isOnlyVoter() && c.damaged != s.newestIndex && r.CheckServable(s.newestIndex) == nil:
		r.compactToNewest(now, through)
	case r.node.Role() == raft.RoleLeader && r.tail.Next == r.applied+1:
		// Only a second snapshot allows the compaction, and it needs an entry. After a refusal, the next step tries again.
		_, err := r.node.Propose(now, raft.KindNoOp, 1, raft.BlockHeaderSize+entrySize(wire.WallTimeBytes))
		s.wanted = s.wanted || err == nil
	}
}

// compactToNewest compacts the log of an idle group without keeping a second snapshot. If the only one is damaged later,
// another voter can send its own.
func (r *replica) compactToNewest(now time.Duration, through raft.Index) {
	s := &r.snapshot
	through = min(through, s.newestIndex)
	s.compactingThrough, s.compactions, s.passesFallback = through, s.compactions+1, true
	r.addJob(&compactJob{
		ctx: r.ctx, log: r.shared.options.Log, snapshots: r.shared.options.Snapshots, group: r.group.ID,
		compactLimit: through, only: r.checks.pointer, offered: r.node.Offered(now, r.memberTimeout()),
	})
}

// compactBehindOnly is the step of a compactJob that keeps only the snapshot j.only.
func (j *compactJob) compactBehindOnly() {
	if err := apply.VerifySnapshot(j.ctx, pacedSnapshots{j.snapshots, &j.jobPace}, j.only); err != nil {
		j.retryableErr = verificationError(j.only, err)
		return
	}
	if err := j.log.Compact(j.group, j.compactLimit); err != nil {
		j.err = fmt.Errorf("compact through %d: %w", j.compactLimit, err)
		return
	}
	j.compactedThrough = j.compactLimit
	err := removeSnapshots(j.snapshots, j.group, func(meta raft.SnapshotMeta) bool {
		return meta.Index < j.compactLimit && !slices.Contains(j.offered, meta.Index)
	})
	if err != nil {
		j.retryableErr = fmt.Errorf("cannot remove the snapshots that are no longer needed: %w", err)
	}
}

func verificationError(meta raft.SnapshotMeta, err error) error {
	if errors.Is(err, persistentlog.ErrDamaged) {
		return fmt.Errorf("snapshot at %d is damaged: %w", meta.Index, err)
	}
	return fmt.Errorf("cannot verify the snapshot at %d: %w", meta.Index, err)
}

// noteCompaction records the result of a compactJob.
func (r *replica) noteCompaction(now time.Duration, j *compactJob) {
	c := &r.reclaim
	switch {
	case j.compactedThrough > c.compacted:
		r.noteShorterLog(j.compactedThrough)
	case j.only.IsZero() || j.retryableErr == nil:
	case errors.Is(j.retryableErr, persistentlog.ErrDamaged) || errors.Is(j.retryableErr, persistentlog.ErrNoSnapshot):
		c.damaged = j.only.Index
	default:
		c.retryAt = now + snapshotRetryDelay
	}
}

// noteShorterLog runs when the entries up to through have left the log. The rest counts towards the budget again, even
// if it was unwanted: a second snapshot for a few entries would double the cost.
func (r *replica) noteShorterLog(through raft.Index) {
	r.reclaim.compacted, r.reclaim.due = max(r.reclaim.compacted, through), 0
	if r.shared.logBudget.several.Load() {
		r.snapshot.logSizes.beginAfter(through, r.tail.Next)
	}
}

// beginAfter is like dropThrough, but keeps a mark for the rest of the log, so that its size is not underestimated. next
// is the end of the log.
func (l *logSizeIndex) beginAfter(through, next raft.Index) {
	if len(l.marks) == 0 || l.marks[0].index > through {
		return
	}
	first := logMark{index: through + 1, bytes: l.bytesBefore(through + 1)}
	if l.dropThrough(through); first.index < next && (len(l.marks) == 0 || l.marks[0].index > first.index) {
		l.marks = slices.Insert(l.marks, 0, first)
	}
}

// unreadableWatch passes the damage that a log has found by itself to the replicas and to the status. Only the log
// writer uses it.
type unreadableWatch struct {
	s        *Server
	log      persistentlog.DamageReporter
	reported map[raft.GroupID]raft.Index
}

// watchUnreadable returns the function to call after each save.
func (s *Server) watchUnreadable() func() {
	log, ok := s.options.Log.(persistentlog.DamageReporter)
	if !ok {
		return func() {}
	}
	return (&unreadableWatch{s: s, log: log}).check
}

func (w *unreadableWatch) check() {
	list := w.log.UnreadableEntries()
	if len(list) == 0 && len(w.reported) == 0 {
		return
	}
	name := func(group raft.GroupID) string { return fmt.Sprintf("unreadable entries %d", group) }
	current := make(map[raft.GroupID]raft.Index, len(list))
	for _, u := range list {
		if current[u.Group] = u.Last; w.reported[u.Group] != u.Last {
			w.s.SetProblem(name(u.Group), fmt.Errorf("the log cannot free disk space, because entry %d of group %d is unreadable (%w); "+
				"the server removes the entry as soon as its snapshots cover it; if this problem stays, replace the disk", u.Last, u.Group, u.Err))
		}
		if g := w.s.group(u.Group); g != nil && g.replica.markUnreadable(u.Last) {
			g.requestTurn()
		}
	}
	for group := range w.reported {
		if _, remains := current[group]; !remains {
			w.s.SetProblem(name(group), nil)
		}
	}
	w.reported = current
}

// wakeGroup makes an open group run a turn, even without input.
func (s *Server) wakeGroup(id raft.GroupID) {
	if g := s.group(id); g != nil {
		g.requestTurn()
	}
}
