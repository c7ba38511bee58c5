package server

import (
	"fmt"
	"sync/atomic"
	"time"
)

const (
	// backupStallMin is the shortest time without progress after which a backup that is starting fails.
	backupStallMin = 2 * time.Minute
	// backupWatchInterval is how often the progress of a starting backup is checked.
	backupWatchInterval = time.Second
)

// backupStage is what a starting backup waits for.
type backupStage int32

const (
	stageDisk backupStage = iota
	stageExecute
	stageSnapshot
)

var backupStageTexts = [...]string{
	stageDisk:     "reading its log and its snapshots; check its disk",
	stageExecute:  "executing the acknowledged writes; check its state machine",
	stageSnapshot: "taking a snapshot; check its state machine and its disk",
}

// backupWatch fails a starting backup that makes no progress, so that the client can ask another server. A hung call into the
// state machine or the disk cannot be interrupted, so the backup still counts as an open download until that call returns.
type backupWatch struct {
	group    *group
	stage    atomic.Int32
	answered atomic.Bool // claim was called, so the request has been or is being answered
}

func (w *backupWatch) enter(stage backupStage) { w.stage.Store(int32(stage)) }

// claim returns true only for its first caller, which must then complete the request.
func (w *backupWatch) claim() bool { return !w.answered.Swap(true) }

// run watches the backup until finished is closed.
func (w *backupWatch) run(g *group, finished <-chan struct{}, done Completion) {
	type progress struct {
		stage backupStage
		count uint64
	}
	var last progress
	for since := g.s.clock.Now(); ; {
		timer, stop := g.s.clock.NewTimer(backupWatchInterval)
		select {
		case <-finished:
			stop()
			return
		case <-timer:
		}
		st, now := g.status(), g.s.clock.Now()
		current := progress{stage: backupStage(w.stage.Load()), count: g.snapshotCounts.steps.Load()}
		if current.stage == stageExecute {
			current.count = uint64(st.Applied)
		}
		if current != last {
			last, since = current, now
		}
		if limit := backupStallLimit(st); now-since >= limit {
			if w.claim() {
				done.Complete(nil, fmt.Errorf("%w: for %v, this server has made no progress in %s",
					ErrBackup, limit.Round(time.Second), backupStageTexts[last.stage]))
			}
			return
		}
	}
}

// backupStallLimit returns how long a starting backup may make no progress. A state machine may encode its whole state
// before it writes the first byte, so the limit grows with the duration and the size of the last snapshot. After a
// restart, only the size is known.
func backupStallLimit(st GroupStatus) time.Duration {
	const slowBytesPerSecond = 8 << 20
	return backupStallMin + max(4*st.SnapshotTook, time.Duration(st.SnapshotBytes/slowBytesPerSecond)*time.Second)
}
