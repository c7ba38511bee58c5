package main

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"time"
)

const snapshotPollInterval = 10 * time.Millisecond

// snapshotWatch counts the snapshots that a server with one group finishes after the first call of poll. It reads only the
// data directory, so it works with every release.
type snapshotWatch struct {
	dir         string
	newest      string // the path of the newest snapshot
	newestBytes int64
	unfinished  string // the path of the latest snapshot that was seen before its end

	count   atomic.Int64
	bytes   int64         // the size of the counted snapshots
	updates int64         // the caller's count of commands at the end of the newest one
	took    time.Duration // the caller's time at that moment
}

// snapshotActivity is what a call of poll has found.
type snapshotActivity struct {
	hasFinished bool // a snapshot was finished since the last call
	hasBegun    bool // one was begun since then, and is still being written
}

func (w *snapshotWatch) poll() (found snapshotActivity, err error) {
	paths, err := filepath.Glob(filepath.Join(w.dir, "snapshots", "*", "????????????????-*")) // That omits the records.
	if err != nil {
		return found, err
	}
	newest := w.newest
	for _, path := range paths {
		switch filepath.Ext(path) {
		case ".snapshot":
			newest = max(newest, path) // Names begin with the index, which has a fixed width.
		case ".tmp":
			found.hasBegun, w.unfinished = path != w.unfinished, path
		}
	}
	if newest == w.newest {
		return found, nil
	}
	info, err := os.Stat(newest)
	if err != nil {
		return found, err
	}
	found.hasFinished = w.newest != ""
	if found.hasFinished {
		w.bytes += info.Size()
		w.count.Add(1)
	}
	w.newest, w.newestBytes = newest, info.Size()
	return found, nil
}
