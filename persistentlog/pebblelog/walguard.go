package pebblelog

import (
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
)

// walSuffix is the suffix of every write-ahead log (WAL) file.
const walSuffix = ".log"

// walGuard syncs the sync marker before a WAL file is started, deleted or reused. In both of the following cases, only
// the sync marker can reveal a loss, so it must survive a power failure:
//
//   - checkWALTail examines only the newest file. In an older file, Pebble treats a truncated record as the end, and
//     one flipped bit can turn a header into an end-of-log marker. The loss leaves no gap in the save numbers until the
//     newer file contains a save.
//   - Once a WAL file is deleted, its saves exist only in a table that the last manifest edits refer to. If those edits
//     are damaged, Pebble drops the table. The loss again leaves no gap unless later saves exist.
//
// A nil walGuard allows every operation.
type walGuard struct {
	mu       sync.Mutex
	marker   *storedir.SyncMarker // the store's sync marker; nil until Open has recorded its first save
	deferred []string             // files whose removal is deferred, although Pebble assumes they are gone

	fileChanges       atomic.Uint64 // counts the WAL files that were started, deleted or reused
	changesAtLastSave uint64        // the value of fileChanges at the newest save; guarded by Log.writeMu
}

// mustKeep reports whether a WAL file must not be deleted or reused. During Open, it defers the removal. Afterwards it
// syncs the sync marker, and keeps the file if that fails.
func (u *walGuard) mustKeep(path string, fence *pebblefence.Fence) (bool, error) {
	if u == nil {
		return false, nil
	}
	u.mu.Lock()
	marker := u.marker
	if marker == nil {
		u.deferred = append(u.deferred, path)
	}
	u.mu.Unlock()
	if marker == nil {
		return true, nil
	}
	u.fileChanges.Add(1)
	err := marker.Sync()
	return err != nil || fence.Failed(), err
}

// beforeNewFile syncs the sync marker before a WAL file is started. It does nothing during Open, because the older
// files have then been flushed to tables and are also kept.
func (u *walGuard) beforeNewFile() error {
	if u == nil {
		return nil
	}
	u.mu.Lock()
	marker := u.marker
	u.mu.Unlock()
	if marker == nil {
		return nil
	}
	u.fileChanges.Add(1)
	return marker.Sync()
}

// afterSave is called after a save is recorded in the sync marker and before it is acknowledged. A large batch gets its
// own memtable, so Pebble may already have started a new WAL file and deleted the one that held the save. afterSave
// syncs the marker in that case. Later file changes sync the marker themselves.
func (u *walGuard) afterSave() error {
	turns := u.fileChanges.Load()
	if turns == u.changesAtLastSave {
		return nil
	}
	u.changesAtLastSave = turns
	return u.marker.Sync()
}

// activate sets the sync marker, and returns the files whose removal was deferred.
func (u *walGuard) activate(marker *storedir.SyncMarker) (kept []string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.marker, kept, u.deferred = marker, u.deferred, nil
	return kept
}

// removeDeferredWALs removes the WAL files that were kept during Open. The sync marker must already record the newest
// save.
func (l *Log) removeDeferredWALs() error {
	for _, path := range l.wal.guard.activate(l.marker) {
		if err := l.fs.Remove(path); err != nil {
			return err
		}
	}
	return l.fence.Check()
}
