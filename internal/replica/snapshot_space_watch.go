package replica

import (
	"fmt"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// spaceWatch is a replica's view of the free disk space.
type spaceWatch struct {
	basePart
	persistentlog.SpaceState
	readOnly        bool          // this leader refuses new commands
	snapshotDue     bool          // space has become scarcer since the last snapshot
	secondDue       bool          // the last snapshot was the first since then
	snapshotTriedAt time.Duration // when low space last triggered a snapshot
}

// LowSpaceSnapshotInterval is how often a replica tries to free space by taking a snapshot and compacting the log.
const LowSpaceSnapshotInterval = time.Minute

// update records a new measurement, if there is one. When space becomes low, the replica takes a snapshot while there is still
// space for it. When the disk becomes full, it takes another, because nothing else would compact the entries written in between.
func (w *spaceWatch) update(now time.Duration, update *persistentlog.SpaceState) {
	if update != nil {
		isShort := update.Low || update.Full
		becomesFull := update.Full && !w.Full
		if !isShort {
			w.snapshotDue = false
		} else if !w.Low || becomesFull {
			w.snapshotDue = true
		}
		w.SpaceState = *update
		w.r.node.SetFull(now, update.Full)
	}
	if now >= w.deadline() {
		w.secondDue = w.snapshotDue
		w.snapshotDue, w.snapshotTriedAt = false, now
		w.r.snapshots.require()
	}
}

// needsSecondSnapshot reports whether one snapshot has freed too little, and another is small enough to do no harm. The log
// keeps the entries after the older of two snapshots, so a small state could otherwise fill the disk with them.
func (w *spaceWatch) needsSecondSnapshot() bool {
	isOnlyLow := w.Low && !w.Full
	isSmall := w.r.snapshots.bytes < w.ReserveMax/4
	return w.secondDue && isOnlyLow && isSmall
}

// deadline returns when low disk space triggers the next snapshot.
func (w *spaceWatch) deadline() time.Duration {
	retriesOnFullDisk := w.Full && w.r.snapshots.failed
	isDue := w.snapshotDue || w.needsSecondSnapshot() || retriesOnFullDisk
	switch {
	case w.Deleted: // A snapshot frees nothing, and a compaction would fail and stop the server.
		return raft.Never
	case !isDue:
		return raft.Never
	case w.snapshotTriedAt == 0:
		return 0
	default:
		return w.snapshotTriedAt + LowSpaceSnapshotInterval
	}
}

func (w *spaceWatch) addStatus(st *GroupStatus) { st.StoreDeleted = w.Deleted }

// turn reports when this leader starts or stops refusing commands because disks are full.
func (w *spaceWatch) turn(time.Duration) {
	r := w.r
	readOnly := r.node.ReadOnly()
	if readOnly == w.readOnly {
		return
	}
	w.readOnly = readOnly
	name := fmt.Sprintf("read-only %d", r.group.ID)
	if !readOnly {
		r.setProblem(name, nil)
		r.emitEvent(ResolvedEvent("this server no longer refuses commands for lack of disk space (space was freed, or the leader changed)"))
		return
	}
	why := fmt.Errorf("group %d accepts no new commands: %s", r.group.ID, w.describeFullServers())
	r.setProblem(name, why)
	r.emitEvent(Event{Kind: EventProblem, Err: why})
}

// diskFullError returns the error for a command that is refused because disks are full.
func (w *spaceWatch) diskFullError() error {
	return fmt.Errorf("%w: the command was not executed (reads still work): %s", wire.ErrDiskFull, w.describeFullServers())
}

// describeFullServers lists the servers whose disks are full, and how much space this server needs.
func (w *spaceWatch) describeFullServers() string {
	var full []string
	s := w.r.node.Status()
	if w.Deleted {
		full = append(full, fmt.Sprintf("server %d (its files were deleted; do not restart it)", s.ID))
	} else if s.Full {
		full = append(full, fmt.Sprintf("server %d (free up %s on the file system of %s)", s.ID, FormatMiB(w.Missing), w.Path))
	}
	for _, p := range s.Progress {
		if p.Full {
			full = append(full, fmt.Sprintf("server %d", p.ID))
		}
	}
	return "too few servers have disk space to form a majority; the disk is full on " + strings.Join(full, ", ") + "; run `oarlock status` to see how much space to free on each server"
}
