package pebblelog

import (
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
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
type usedLogs struct {
	mu      sync.Mutex
	witness *storedir.Witness // nil until Open has recorded its first save
	kept    []string          // files whose removal is deferred, although Pebble assumes they are gone

	turns atomic.Uint64 // counts the files that were started or released
	seen  uint64        // the value of fileChanges at the newest save; guarded by Log.writeMu
}

// mustKeep reports whether a WAL file must not be deleted or reused. During Open, it defers the removal. Afterwards it
// syncs the sync marker, and keeps the file if that fails.
func (u *usedLogs) stays(path string, fence *fence) (bool, error) {
	if u == nil {
		return false, nil
	}
	u.mu.Lock()
	witness := u.witness
	if witness == nil {
		u.kept = append(u.kept, path)
	}
	u.mu.Unlock()
	if witness == nil {
		return true, nil
	}
	u.turns.Add(1)
	err := witness.Sync()
	return err != nil || fence.Down(), err
}

// beforeNewFile is called before a WAL file is started. During Open no sync is needed, because the older files have
// been flushed to tables and are also kept.
func (u *usedLogs) begins() error {
	if u == nil {
		return nil
	}
	u.mu.Lock()
	witness := u.witness
	u.mu.Unlock()
	if witness == nil {
		return nil
	}
	u.turns.Add(1)
	return witness.Sync()
}

// afterSave is called after a save is recorded in the sync marker and before it is acknowledged. A large batch gets its
// own memtable, so Pebble may already have started a new WAL file and deleted the one that held the save. afterSave
// syncs the marker in that case. Later file changes sync the marker themselves.
func (u *usedLogs) noted() error {
	turns := u.turns.Load()
	if turns == u.seen {
		return nil
	}
	u.seen = turns
	return u.witness.Sync()
}

// activate sets the sync marker, and returns the files whose removal was deferred.
func (u *usedLogs) opened(witness *storedir.Witness) (kept []string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.witness, kept, u.kept = witness, u.kept, nil
	return kept
}

// removeDeferredWALs removes the WAL files that were kept during Open. The sync marker must already record the newest
// save.
func (l *Log) letGo() error {
	for _, path := range l.fs.used.opened(l.witness) {
		if err := l.fs.Remove(path); err != nil {
			return err
		}
	}
	return l.fence.Check()
}
