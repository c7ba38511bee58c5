package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// compactionKind says where the state can be found once the entries are deleted.
type compactionKind uint8

const (
	compactToFallback compactionKind = iota // in two snapshots; this is the usual kind
	compactToNewest                         // in one snapshot of an idle group, and on other voters in case that one is damaged later
	compactSynced                           // in the state machine's own storage, which has been synced up to the pointer
	compactWitness                          // in a snapshot that a witness has fetched
)

// retentionFacts is everything that decides what a replica may delete.
type retentionFacts struct {
	pointer   raft.SnapshotMeta // the snapshot or sync point that the log points to
	fallback  raft.Index        // the snapshot before it, or 0 if that is unknown
	onDemand  bool              // snapshots are taken only on demand
	first     raft.Index        // the first entry of the Node's log
	compacted raft.Index        // the last entry that has been deleted from the stored log
	sizes     logSizeIndex
	keepBytes int64 // GroupOptions.SnapshotKeepBytes

	neededFrom raft.Index   // the first entry that a reachable member needs
	offered    []raft.Index // the snapshots that reachable members are fetching or were offered
	catchingUp bool         // a member is making progress with a snapshot, or with the entries after it
	lagBytes   int64        // how far a member may lag beyond keepBytes, so that a slow one cannot fill the disk
	held       bool         // a backup with history needs the log

	space      persistentlog.SpaceState
	overBudget raft.Index // the last executed entry that exceeds the server's logBudget, or 0
	overdrawn  bool       // the server's logs are far over that budget
	unreadable raft.Index // the last executed entry that cannot be read, or 0
}

// compaction says what may be deleted. A CompactJob deletes less if it finds a snapshot damaged.
type compaction struct {
	limit      raft.Index        // the last entry that may be deleted
	offered    []raft.Index      // the snapshots that stay for other members
	newest     raft.Index        // the snapshot that the log points to, if the log must continue from the one before it too
	bases      basePolicy        // with newest: the older snapshots that stay for backups
	synced     raft.SnapshotMeta // the log's pointer, if the state machine is durable up to its index
	only       raft.SnapshotMeta // the log's pointer, if no older snapshot is required
	oldestKept raft.Index        // with only: the snapshots before this index may be deleted
}

// planCompaction decides what may be deleted, now that a snapshot or a sync point contains the entries up to covered.
// It is a pure function. For compactToNewest, the caller must have checked that all those entries are unwanted.
func planCompaction(kind compactionKind, covered raft.Index, f retentionFacts) compaction {
	limit := f.entryLimit(covered)
	switch kind {
	case compactToNewest:
		return compaction{limit: covered, offered: f.offered, only: f.pointer, oldestKept: covered}
	case compactWitness:
		limit = min(limit, covered)
		return compaction{limit: limit, offered: f.offered, only: f.pointer, oldestKept: max(limit, f.fallback, f.compacted)}
	case compactSynced:
		if f.pointer.IsSyncPoint() { // A sync point withdraws the offers of files.
			f.offered = nil
		}
		return compaction{limit: min(limit, covered), offered: f.offered, synced: f.pointer}
	}
	plan := compaction{limit: limit, offered: f.offered, newest: covered}
	if !f.space.Low && !f.space.Full {
		plan.bases = basePolicy{keepBytes: f.keepBytes, first: f.first, sizes: logSizeIndex{marks: slices.Clone(f.sizes.marks)}}
	}
	return plan
}

// entryLimit returns the last entry that need not be retained after a snapshot at covered. If disk space is low, only
// the entries that reachable members need are retained. If the disk is full, none are.
func (f retentionFacts) entryLimit(covered raft.Index) raft.Index {
	reclaimed := min(covered, f.reclaimLimit())
	through := max(f.sizes.compactionIndex(covered, f.keepBytes), reclaimed)
	switch {
	case f.space.Full:
		return covered
	case f.space.Low:
		through = max(through, f.neededFrom-1)
	case f.held:
		return 0
	}
	// A member that lacks even one deleted entry must fetch the whole state. With regular snapshots, only a member that
	// has just needed one is worth extra log, and only while there is space for the next snapshot.
	protectsCatchUp := f.catchingUp && !f.space.Low
	if f.onDemand || protectsCatchUp {
		return min(through, max(f.neededFrom-1, f.sizes.compactionIndex(covered, f.keepBytes+f.lagBytes), reclaimed))
	}
	return through
}

// reclaimLimit returns the last over-budget or unreadable entry that may be deleted, provided that snapshots cover it.
// Members keep the entries that they need, unless the logs are far over budget. A member that is catching up from a
// snapshot keeps them even then, so that it need not fetch a large state again.
func (f retentionFacts) reclaimLimit() raft.Index {
	if f.overdrawn && !f.catchingUp {
		return max(f.overBudget, f.unreadable)
	}
	return max(min(f.overBudget, f.neededFrom-1), f.unreadable)
}

// CompactJob performs a compaction.
type CompactJob struct {
	jobResult
	jobPace
	compaction
	ctx              context.Context
	log              persistentlog.PersistentLog
	snapshots        persistentlog.Snapshots
	group            raft.GroupID
	applier          *apply.Applier
	compactedBefore  raft.Index // the last entry that earlier compactions deleted
	compactedThrough raft.Index // the last entry that the job deleted
	retryableErr     error
}

// snapshotsKept is the number of intact snapshots that a replica keeps: the newest one and one fallback.
const snapshotsKept = 2

// Lane implements Job.
func (j *CompactJob) Lane() Lane { return LaneSnapshot }

// Step implements Job. It verifies the older of the two retained snapshots and compacts the log no further than that
// snapshot. If the newer snapshot turns out to be damaged, the state can therefore still be rebuilt from the older
// snapshot and the log. Obsolete snapshot files are removed last.
func (j *CompactJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return "compact" }, &j.err)
	if !j.synced.IsZero() {
		j.compactBehindSynced()
		return done
	}
	if !j.only.IsZero() {
		j.compactBehindOnly()
		return done
	}
	list, err := j.snapshots.List(j.group)
	if err != nil {
		j.retryableErr = fmt.Errorf("list snapshots: %w", err)
	}
	kept, drop := j.selectSnapshots(list)
	if len(kept) < snapshotsKept {
		return done // Without a fallback, only the log can replace a damaged snapshot.
	}
	if !j.compactLog(min(kept[1].Index, j.limit)) {
		return done
	}
	for _, meta := range j.bases.withoutBases(drop, j.compactedThrough, kept[1].Index) {
		if err := j.snapshots.Remove(meta); err != nil {
			j.retryableErr = errors.Join(j.retryableErr, fmt.Errorf("cannot remove snapshot at %d: %w", meta.Index, err))
		}
	}
	return done
}

// selectSnapshots chooses the two snapshots to keep: the newest one, and the next older one that is intact. The second
// result lists the older and the damaged snapshots, which may be removed only if two are kept.
func (j *CompactJob) selectSnapshots(list []raft.SnapshotMeta) (kept, drop []raft.SnapshotMeta) {
	for _, meta := range list {
		switch {
		case meta.Index > j.newest: // an unused fetched snapshot, or one whose pointer was never saved
		case len(kept) == 0: // the newest one was just written or restored, so it needs no check
			kept = append(kept, meta)
		case meta.Index == kept[0].Index:
			// Two files have this index: one taken locally and one fetched from the leader. Their bytes may differ, and the
			// snapshot pointer may refer to either. Keep both until newer snapshots make them obsolete.
		case len(kept) == snapshotsKept && slices.Contains(j.offered, meta.Index):
			// A follower is fetching this snapshot. If each new snapshot restarted the transfer, a slow transfer would
			// never finish. A later compaction removes the file.
		case len(kept) == snapshotsKept:
			drop = append(drop, meta)
		default:
			if err := apply.VerifySnapshot(j.ctx, pacedSnapshots{j.snapshots, &j.jobPace}, meta); err != nil {
				j.retryableErr = errors.Join(j.retryableErr, verificationError(meta, err))
				if errors.Is(err, persistentlog.ErrDamaged) {
					drop = append(drop, meta)
				}
				continue
			}
			kept = append(kept, meta)
		}
	}
	return kept, drop
}

// compactBehindOnly verifies the snapshot j.only, compacts the log, and removes the snapshots that are then obsolete.
func (j *CompactJob) compactBehindOnly() {
	if err := apply.VerifySnapshot(j.ctx, pacedSnapshots{j.snapshots, &j.jobPace}, j.only); err != nil {
		j.retryableErr = verificationError(j.only, err)
		return
	}
	if !j.compactLog(j.limit) {
		return
	}
	err := removeSnapshots(j.snapshots, j.group, func(meta raft.SnapshotMeta) bool {
		return meta.Index < j.oldestKept && !slices.Contains(j.offered, meta.Index)
	})
	if err != nil {
		j.retryableErr = fmt.Errorf("cannot remove the snapshots that are no longer needed: %w", err)
	}
}

// compactBehindSynced removes old snapshots and compacts the log after the state machine has made j.synced durable. It
// removes the snapshots first, so that the log still has the entries after every snapshot that can be listed.
func (j *CompactJob) compactBehindSynced() {
	// The state must also be flushed up to the entries that are gone already, because only the snapshots may cover them.
	if err := j.applier.Flush(max(j.limit, j.compactedBefore)); err != nil {
		j.retryableErr = err
		return
	}
	j.retryableErr = j.snapshots.Remove(j.synced.AsSyncPoint()) // removes abandoned transfers and unreadable files
	j.retryableErr = errors.Join(j.retryableErr, removeSnapshots(j.snapshots, j.group, j.isReplacedBySynced))
	j.retryableErr = errors.Join(j.retryableErr, removeSnapshots(j.snapshots, apply.RecoveryGroup(j.group), func(meta raft.SnapshotMeta) bool {
		return meta.Index <= j.synced.Index
	}))
	if j.retryableErr != nil {
		j.retryableErr = fmt.Errorf("cannot remove the snapshots that are no longer needed: %w", j.retryableErr)
	}
	j.compactLog(j.limit)
}

// isReplacedBySynced reports whether a snapshot may be removed, now that the log points to j.synced.
func (j *CompactJob) isReplacedBySynced(meta raft.SnapshotMeta) bool {
	switch {
	case meta.Index > j.synced.Index:
		return false // Its installation may be in progress. If it is never used, a later compaction removes it.
	case meta.Same(j.synced):
		return false // The log points to it.
	case meta.Index == j.synced.Index:
		return true
	}
	return !slices.Contains(j.offered, meta.Index) // Otherwise a member would have to begin its download again.
}

// compactLog deletes the entries up to through, if there are any. It returns false if the log has failed.
func (j *CompactJob) compactLog(through raft.Index) bool {
	if through > 0 {
		if err := j.log.Compact(j.group, through); err != nil {
			j.err = fmt.Errorf("compact through %d: %w", through, err)
			return false
		}
	}
	j.compactedThrough = through
	return true
}

func verificationError(meta raft.SnapshotMeta, err error) error {
	if errors.Is(err, persistentlog.ErrDamaged) {
		return fmt.Errorf("snapshot at %d is damaged: %w", meta.Index, err)
	}
	return fmt.Errorf("cannot verify the snapshot at %d: %w", meta.Index, err)
}

func (j *CompactJob) finish(r *Replica, now time.Duration) {
	if r.stopErr == nil {
		r.retention.finishCompact(now, j)
	}
}

func (l *logRetention) finishCompact(now time.Duration, j *CompactJob) {
	r := l.r
	l.compactions--
	if l.compactions == 0 {
		l.compactingThrough, l.passesFallback = 0, false
	}
	if j.retryableErr != nil {
		r.emitEvent(Event{Kind: EventProblem, Err: j.retryableErr})
	}
	if j.err != nil {
		r.failStore(fmt.Errorf("compact: %w", j.err))
		return
	}
	switch {
	case j.compactedThrough > l.compacted:
		l.noteShorterLog(j.compactedThrough)
	case j.only.IsZero() || j.retryableErr == nil:
	case errors.Is(j.retryableErr, persistentlog.ErrDamaged) || errors.Is(j.retryableErr, persistentlog.ErrNoSnapshot):
		l.damaged = j.only.Index
		r.witness.replaceSnapshot(j.only)
	default:
		l.retryAt = now + snapshotRetryDelay
	}
	if j.compactedThrough > 0 {
		r.node.Compacted(now, j.compactedThrough)
		l.sizes.dropThrough(j.compactedThrough)
		r.applier.TrimFeed(j.compactedThrough + 1)
		r.emitEvent(Event{Kind: EventCompacted, Index: j.compactedThrough})
	}
}
