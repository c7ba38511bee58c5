package replica

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// The amount of log that is retained before a snapshot does not depend on how often snapshots are taken. A server that
// was down briefly can therefore catch up from the log, without fetching the whole state.

// logMark records the size of the log below an index. Sizes are relative to the end of the log at the start of this
// process run, so the marks of older entries are negative.
type logMark struct {
	index raft.Index
	bytes int64
}

// logSizeIndex maps log indexes to sizes, so that compaction can retain a given number of bytes.
type logSizeIndex struct {
	marks      []logMark
	totalBytes int64
	// unmeasuredFrom and unmeasuredTo delimit the entries of earlier process runs until a MeasureJob is started for
	// them.
	unmeasuredFrom, unmeasuredTo raft.Index
}

// markBytesMax is the maximum distance between two marks. A small retention limit gets closer marks, to stay accurate.
const markBytesMax = 1 << 20

// recordBlock adds the size of an appended block, and a mark if the last one is at least distance bytes away.
func (l *logSizeIndex) recordBlock(b raft.Block, distance int64) {
	if n := len(l.marks); n == 0 || l.totalBytes-l.marks[n-1].bytes >= distance {
		l.marks = append(l.marks, logMark{index: b.First(), bytes: l.totalBytes})
	}
	l.totalBytes += int64(b.Size())
}

// compactionIndex returns the last entry that can be deleted while about keep bytes remain below the snapshot at index.
// It returns zero if there is too little to delete to be worth a compaction.
func (l *logSizeIndex) compactionIndex(index raft.Index, keep int64) raft.Index {
	at := l.totalBytes
	k := len(l.marks) - 1
	for ; k >= 0 && l.marks[k].index > index; k-- {
		at = l.marks[k].bytes
	}
	for ; k >= 0; k-- {
		if at-l.marks[k].bytes >= keep {
			if l.marks[k].bytes-l.marks[0].bytes < keep/16 {
				return 0
			}
			return l.marks[k].index - 1
		}
	}
	return 0
}

// bytesBefore returns the approximate size of the log below an index, relative to the same origin as logMark.bytes.
func (l *logSizeIndex) bytesBefore(index raft.Index) (bytes int64) {
	for k, m := range l.marks {
		if k == 0 || m.index <= index {
			bytes = m.bytes
		}
	}
	return bytes
}

func (l *logSizeIndex) dropThrough(through raft.Index) {
	k := 0
	for k < len(l.marks) && l.marks[k].index <= through {
		k++
	}
	l.marks = append(l.marks[:0], l.marks[k:]...)
}

// beginAfter is like dropThrough, but adds a mark at the first remaining entry, so that the log's size is not
// underestimated. next is the index after the log's last entry.
func (l *logSizeIndex) beginAfter(through, next raft.Index) {
	if len(l.marks) == 0 || l.marks[0].index > through {
		return
	}
	first := logMark{index: through + 1, bytes: l.bytesBefore(through + 1)}
	l.dropThrough(through)
	entriesRemain := first.index < next
	hasMark := len(l.marks) > 0 && l.marks[0].index <= first.index
	if entriesRemain && !hasMark {
		l.marks = slices.Insert(l.marks, 0, first)
	}
}

// logRetention tracks how much of a replica's log is needed, and starts the compactions.
type logRetention struct {
	basePart
	sizes             logSizeIndex
	holds             []*LogHold
	compactingThrough raft.Index // the highest index that a running compaction may delete
	compactions       int        // the number of running compactions
	passesFallback    bool       // a running compaction keeps only the newest snapshot
	// catchUpBytes is how much the log has grown from a snapshot until a member has fetched it. The member may lag by
	// this many additional bytes until it has caught up.
	catchUpBytes int64

	// The remaining fields track the entries that exceed the log budget or are unreadable (see reclaim).
	share                           logShare
	reportedStored, reportedCounted int64

	due        raft.Index    // the entries up to this one exceed the budget; 0 if none do
	dueBytes   int64         // the size of the log up to the index due, measured like logMark.bytes
	unreadable atomic.Uint64 // the last unreadable entry, or 0
	compacted  raft.Index    // the last index that has been deleted from the log
	refilledAt raft.Index    // the end of the upload that dropRefill must delete, or 0

	fallback raft.Index    // the snapshot before the newest one, or 0 if it is unknown
	damaged  raft.Index    // a snapshot that has failed its verification
	retryAt  time.Duration // the earliest time for the next attempt of reclaim
}

// catchUpBytesMax limits the entries that a download keeps if the log does not report its free space. A member that is at
// least as fast as the clients needs only as many as the snapshot has bytes.
func catchUpBytesMax(snapshotBytes int64) int64 { return max(4*snapshotBytes, 64<<20) }

// trackDownloads makes compaction keep all entries after a snapshot whose download is making progress.
func (l *logRetention) trackDownloads(now time.Duration) {
	for _, index := range [...]raft.Index{l.r.node.SnapshotDemand(now, l.r.memberTimeout()).Downloading, l.r.outgoing.oldestRead()} {
		if index == 0 {
			continue
		}
		l.catchUpBytes = max(l.catchUpBytes, l.sizes.totalBytes-l.sizes.bytesBefore(index+1))
		if l.r.shared.Space == nil && !l.r.snapshots.schedulesOnDemand() {
			l.catchUpBytes = min(l.catchUpBytes, catchUpBytesMax(l.r.snapshots.bytes))
		}
	}
}

func (l *logRetention) load(stored *raft.State) error {
	l.compacted, l.sizes.unmeasuredFrom, l.sizes.unmeasuredTo = stored.First-1, stored.First, stored.Next
	return nil
}

// noteBlock adds an appended block to the size of the log.
func (l *logRetention) noteBlock(b raft.Block) { l.sizes.recordBlock(b, l.markDistance()) }

// noteFallback records the index of the second-newest snapshot, and lets reclaim continue at once.
func (l *logRetention) noteFallback(index raft.Index) { l.fallback, l.retryAt = index, 0 }

// facts collects what the decisions in snapshot_compaction.go depend on.
func (l *logRetention) facts(now time.Duration) retentionFacts {
	r, alive := l.r, l.r.memberTimeout()
	return retentionFacts{
		pointer: r.snapshots.pointer, fallback: l.fallback, onDemand: r.snapshots.schedulesOnDemand(),
		first: r.node.Status().First, compacted: l.compacted, sizes: l.sizes, keepBytes: r.group.SnapshotKeepBytes,
		neededFrom: r.node.KeepFrom(now, alive), offered: r.node.Offered(now, alive), catchingUp: r.node.CatchingUp(),
		lagBytes: r.group.LogBytesPerSnapshot() + l.catchUpBytes, held: l.isLogHeld(), space: r.space.SpaceState,
		overBudget: min(l.due, r.applied), overdrawn: r.shared.logBudget.overdrawn(), unreadable: l.lastUnreadable(),
	}
}

// compact starts the job that deletes what planCompaction allows.
func (l *logRetention) compact(now time.Duration, kind compactionKind, covered raft.Index, pace jobPace) {
	r, o := l.r, &l.r.shared.options
	if !r.node.CatchingUp() { // Every member has caught up or stalled.
		l.catchUpBytes = 0
	}
	plan := planCompaction(kind, covered, l.facts(now))
	l.compactingThrough, l.compactions = max(l.compactingThrough, plan.limit), l.compactions+1
	l.passesFallback = l.passesFallback || kind == compactToNewest
	r.addJob(&CompactJob{
		compaction: plan, jobPace: pace, ctx: r.ctx, log: o.Log, snapshots: o.Snapshots, group: r.group.ID,
		applier: r.applier, compactedBefore: l.compacted,
	})
}
