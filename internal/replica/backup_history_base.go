package replica

import (
	"errors"
	"io"
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A backup with history begins at a snapshot, its *base*, and can include only the entries after that base. Compaction
// therefore keeps a few older snapshots, spread over the retained log.

// basesPerLog is how many older snapshots are kept per SnapshotKeepBytes of log, as starting points (bases) for backups with
// history. When compaction passes the oldest base, the available history shrinks by at most 1/basesPerLog of the log.
const basesPerLog = 4

// basePolicy decides which older snapshots are kept as starting points (bases) for backups with history. The zero value
// keeps none.
type basePolicy struct {
	keepBytes int64 // limits the total size of the snapshots that the policy keeps
	first     raft.Index
	sizes     logSizeIndex
}

// withoutBases returns the obsolete snapshots that may be deleted, newest first. It leaves out those kept as starting
// points (bases) for backups with history. through is the last compacted index, and fallback is the index of a snapshot
// that is kept in any case.
func (p basePolicy) withoutBases(obsolete []raft.SnapshotMeta, through, fallback raft.Index) (drop []raft.SnapshotMeta) {
	first, budget := max(p.first, through+1), p.keepBytes
	previous, hasPrevious := p.sizes.bytesBefore(first), first == 1 // a complete log needs no snapshot before it
	for _, meta := range slices.Backward(obsolete) {
		at := p.sizes.bytesBefore(meta.Index + 1)
		tooClose := hasPrevious && at-previous < max(p.keepBytes/basesPerLog, meta.Size)
		logFollows := meta.Index+1 >= first
		addsHistory := meta.Index < fallback && !tooClose
		if !logFollows || !addsHistory || meta.Size >= budget {
			drop = append(drop, meta)
			continue
		}
		previous, hasPrevious, budget = at, true, budget-meta.Size
	}
	slices.Reverse(drop)
	return drop
}

// LogHold prevents log compaction during a backup with history. The hold expires if the log grows too much or disk
// space is low, so that a slow client cannot fill the disk.
type LogHold struct {
	first      raft.Index // the first index that the log is guaranteed to keep
	totalBytes int64      // logSizeIndex.totalBytes when the hold began
	exact      bool       // true if compaction deletes all entries below h.first, even those a kept snapshot needs
	released   atomic.Bool
}

// holdLog stops the compaction of the group's log until the hold is released.
func (l *logRetention) holdLog() *LogHold {
	h := &LogHold{first: max(l.r.node.Status().First, l.compactingThrough+1), totalBytes: l.sizes.totalBytes, exact: l.passesFallback}
	l.holds = append(slices.DeleteFunc(l.holds, l.hasEnded), h)
	return h
}

// Release ends the hold. It does nothing if h is nil.
func (h *LogHold) Release() {
	if h != nil {
		h.released.Store(true)
	}
}

func (l *logRetention) hasEnded(h *LogHold) bool {
	grown := l.sizes.totalBytes - h.totalBytes
	return h.released.Load() || grown/2 >= l.r.group.LogBytesPerSnapshot()
}

// isLogHeld reports whether a backup with history needs the log.
func (l *logRetention) isLogHeld() bool {
	l.holds = slices.DeleteFunc(l.holds, l.hasEnded)
	return len(l.holds) > 0
}

// OpenHistoryBase opens the snapshot at which a backup with history starts: the oldest usable one that the retained log
// follows without a gap. If the log starts at index 1, it returns the empty state and no file. A snapshot is usable only
// if this program can execute the entries after it, up to the given last index.
func (v *View) OpenHistoryBase(h *LogHold, last raft.Index) (meta raft.SnapshotMeta, file io.ReadCloser, err error) {
	o := &v.core.shared.options
	newest := v.Status().Snapshot
	checkBase := func(base raft.SnapshotMeta) error {
		if base.Index < v.ReplayFrom() {
			return errStateReplaced
		}
		if err := v.Applier.CheckHistory(base, last); err != nil {
			return err
		}
		// Check only up to the newest snapshot, so that some base always passes.
		return v.Applier.CheckNoRetiredItems(base, min(last, newest))
	}
	if h.first == 1 && checkBase(raft.SnapshotMeta{}) == nil {
		loaded, err := o.Log.Load(v.Options.ID)
		return restore.EmptyState(v.Options.ID, loaded.Birth), nil, err
	}
	first := v.LogState().First
	list, refused := o.Snapshots.List(v.Options.ID)
	for k, meta := range slices.Backward(list) {
		// Skip a snapshot if the entries after it are deleted or about to be. Unless h.exact is set, a running compaction
		// never passes the newest snapshotsKept snapshots, so h.first does not apply to them.
		compactionMayPass := k >= snapshotsKept || h.exact
		aboutToLoseLog := compactionMayPass && meta.Index+1 < h.first
		lacksLog := meta.Index+1 < first || aboutToLoseLog
		// The log always follows the newest snapshot, except with snapshots on demand.
		alwaysHasLog := k == 0 && !v.core.snapshots.onDemand()
		if lacksLog && !alwaysHasLog {
			continue
		}
		err := v.CheckServable(meta.Index)
		if err == nil {
			err = checkBase(meta)
		}
		if err == nil && k >= snapshotsKept { // verify an older snapshot: nothing else reads it, so damage could go unnoticed
			err = apply.VerifySnapshot(v.Ctx, o.Snapshots, meta)
		}
		if err == nil {
			if file, err = o.Snapshots.Open(meta, 0); err == nil {
				return meta, file, nil
			}
		}
		if !errors.Is(err, persistentlog.ErrNoSnapshot) { // ErrNoSnapshot only means that compaction has just removed the snapshot
			refused = errors.Join(refused, err)
		}
	}
	return meta, nil, errors.Join(ErrNoBackupSnapshot, refused)
}

var (
	// ErrNoBackupSnapshot means that a backup needs a new snapshot first.
	ErrNoBackupSnapshot = errors.New("this server has no snapshot on which to base the backup")
	errStateReplaced    = errors.New("the state was replaced after the snapshot")
)
