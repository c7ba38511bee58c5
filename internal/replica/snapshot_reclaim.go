package replica

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A replica compacts ahead of its own schedule if the server's logBudget asks for that, or if old entries are
// unreadable. In both cases the entries are only marked as unwanted. The usual snapshots and compactions remove them.

// joinBudgets adds a new replica to the server's budgets for cached entries and for the size of the logs.
func (l *logRetention) joinBudgets() {
	l.r.shared.TailBudget.Replicas.Add(1)
	l.r.shared.logBudget.join(&l.share, &l.r.group)
}

func (l *logRetention) leaveBudgets() {
	l.r.shared.TailBudget.Replicas.Add(-1)
	l.r.shared.logBudget.leave(&l.share)
}

func (l *logRetention) stop(error) { l.leaveBudgets() }

// A replica reports its log's size whenever that has grown by 1/sizeResolution. The same fraction limits the distance
// between the marks of its logSizeIndex.
const sizeResolution = 16

// markDistance returns the distance between two marks of the replica's logSizeIndex.
func (l *logRetention) markDistance() int64 {
	distance := min(markBytesMax, l.r.group.SnapshotKeepBytes/64)
	if l.r.shared.logBudget.several.Load() {
		distance = min(distance, max(l.reportedCounted/sizeResolution, shareBytesMin/2))
	}
	return distance
}

// turn tracks the members' downloads, and reports the size of the log to the server's budget if it has changed enough.
func (l *logRetention) turn(now time.Duration) {
	r, sizes := l.r, &l.sizes
	l.trackDownloads(now)
	if !r.shared.logBudget.several.Load() {
		return
	}
	if r.restored {
		l.measureLog()
	}
	sizes.beginAfter(l.compacted, r.tail.Next)
	var stored, counted int64
	if len(sizes.marks) > 0 {
		stored = sizes.totalBytes - sizes.marks[0].bytes
		counted = stored
		if l.due != 0 {
			counted = min(stored, sizes.totalBytes-l.dueBytes)
		}
	}
	if isWorthReporting(stored, l.reportedStored) || isWorthReporting(counted, l.reportedCounted) {
		l.reportedStored, l.reportedCounted = stored, counted
		r.shared.logBudget.report(&l.share, stored, counted)
	}
}

// isWorthReporting reports whether a size has shrunk, or has grown noticeably. Each report takes a lock that all groups share.
func isWorthReporting(size, reported int64) bool {
	return size < reported || size-reported > reported/sizeResolution
}

// takeBudgetRequest handles the logBudget's request to shrink this log. It sets l.due to the last entry that must be deleted.
func (l *logRetention) takeBudgetRequest() {
	sizes := &l.sizes
	keep := l.r.shared.logBudget.takeRequest(&l.share)
	l.due, l.dueBytes, l.reportedCounted = l.r.tail.Next-1, sizes.totalBytes, keep
	if k := slices.IndexFunc(sizes.marks, func(m logMark) bool { return sizes.totalBytes-m.bytes <= keep }); k >= 0 {
		l.due, l.dueBytes = sizes.marks[k].index-1, sizes.marks[k].bytes
	}
}

// lastUnreadable returns the index of the last unreadable entry if it has been executed, and 0 otherwise. No snapshot can
// cover an unexecuted entry, and trying to execute it stops the server like any other damage.
func (l *logRetention) lastUnreadable() raft.Index {
	if last := raft.Index(l.unreadable.Load()); last <= l.r.applied {
		return last
	}
	return 0
}

// mustFreeLog reports whether entries after the newest snapshot must be deleted even if that snapshot is still wanted.
// That is the case if they are unreadable, or if they exceed the budget while the logs are over twice their limit.
func (l *logRetention) mustFreeLog() bool {
	newest := l.r.snapshots.newestIndex
	areUnreadable := l.lastUnreadable() > newest
	areFarOverBudget := l.due > newest && l.r.shared.logBudget.overdrawn()
	return areUnreadable || areFarOverBudget
}

// deadline returns when logRetention.reclaim has work to do, or raft.Never.
func (l *logRetention) deadline() time.Duration {
	switch {
	case l.share.asked.Load():
		return 0
	case max(min(l.due, l.r.applied), l.lastUnreadable()) <= l.compacted:
		return raft.Never
	case l.compactions > 0 || !l.r.snapshots.canStart():
		return raft.Never // no timer needed: a turn runs when the obstacle ends
	}
	return l.retryAt
}

// reclaim takes the next step towards deleting the entries that exceed the log budget or are unreadable. It runs before
// the Node's actions.
func (l *logRetention) reclaim(now time.Duration) {
	r := l.r
	if l.share.asked.Load() {
		l.takeBudgetRequest()
	}
	if l.refilledAt > l.compacted {
		l.dropRefill(now)
	}
	if now < l.deadline() {
		return
	}
	l.retryAt = now + r.group.ElectionTimeoutMax
	through := l.facts(now).reclaimLimit()
	switch {
	case l.isLogHeld() || r.isUploading() || r.identity.mayBeWrongProgram():
	case r.snapshots.schedulesOnDemand():
		if through > l.compacted || l.mustFreeLog() {
			r.snapshots.request()
		}
	case through <= l.compacted: // a member still needs the entries
	case through <= l.fallback:
		l.fallback = 0 // if the fallback snapshot is damaged or gone, the next call takes a new one
		l.compact(now, compactToFallback, r.snapshots.newestIndex, jobPace{})
	case r.applied > r.snapshots.newestIndex:
		l.requestSnapshot()
	case !r.isOnlyVoter() && l.damaged != r.snapshots.newestIndex && r.CheckServable(r.snapshots.newestIndex) == nil:
		// Only one snapshot remains, so other voters must have the state in case that snapshot is damaged later.
		l.compact(now, compactToNewest, min(through, r.snapshots.newestIndex), jobPace{})
	case r.node.Role() == raft.RoleLeader && r.tail.Next == r.applied+1:
		// Append a no-op: compaction requires a second snapshot, which requires a new entry. If Propose fails, the next call
		// tries again.
		_, err := r.node.Propose(now, raft.KindNoOp, 1, raft.BlockHeaderSize+entrySize(wire.WallTimeBytes))
		if err == nil {
			r.snapshots.request()
		}
	}
}

// noteRefill records the entry at which a rollback has given a new group its first data.
func (l *logRetention) noteRefill(at raft.Index) { l.refilledAt = at }

// dropRefill deletes the upload that has filled a new group, once other voters have the state. They have started from a
// snapshot, so only this replica stores the data twice, and the entries contain no earlier state that a backup could need.
func (l *logRetention) dropRefill(now time.Duration) {
	r, through := l.r, l.refilledAt
	switch members := r.committed.Load(); {
	case members == nil || len(members.Membership.Voters) < 2 || r.isOnlyVoter():
	case r.snapshots.newestIndex < through || r.node.KeepFrom(now, r.memberTimeout()) <= through:
	case l.compactions > 0 || !r.snapshots.canStart() || l.isLogHeld() || r.isUploading():
	case r.snapshots.schedulesOnDemand():
		l.refilledAt = 0
		if l.due < through {
			l.due, l.dueBytes = through, l.sizes.bytesBefore(through+1)
		}
		r.snapshots.noteRollback() // The snapshot for the other voters is no longer needed either.
	case r.CheckServable(r.snapshots.newestIndex) == nil:
		l.refilledAt = 0
		l.compact(now, compactToNewest, through, jobPace{})
	}
}

// requestSnapshot requests the snapshot that reclaim needs. Only unreadable entries justify moving a frozen pointer.
func (l *logRetention) requestSnapshot() {
	switch r := l.r; {
	case r.snapshots.failures > 0: // a failed snapshot is retried on its own timer
	case l.lastUnreadable() > r.snapshots.newestIndex:
		r.snapshots.require()
	default:
		r.snapshots.request()
	}
}

// noteShorterLog records that the log was compacted through the given index. The remaining entries count towards the budget
// again, even those that were due for deletion, because a second snapshot to delete a few entries would double the cost.
func (l *logRetention) noteShorterLog(through raft.Index) {
	l.compacted, l.due = max(l.compacted, through), 0
	if l.r.shared.logBudget.several.Load() {
		l.sizes.beginAfter(through, l.r.tail.Next)
	}
}
