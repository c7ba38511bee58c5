package replica

import (
	"fmt"
	"strings"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// wayBack keeps the data that the previous program needs, while this program drops an active field, or its state
// may be wrong. It does so by *freezing* the log's snapshot pointer, which
// also stops compaction there.
//
// Callers still get their snapshots. The file is then *detached*: the log does not point to it, as after a crash just
// before the pointer is saved. Backups and feeds read the newest file, but restarts and followers use the pointer.
type wayBack struct {
	basePart
	detached raft.Index // the newest detached snapshot
	warned   bool       // the status lists the size of the log
	dropping bool       // the program dropped an active field in the previous turn
}

// load removes the detached snapshots of the previous process run, so that no feed or fallback uses one later. It also
// schedules the compaction that a snapshot at Close has left out.
func (w *wayBack) load(stored *raft.State) error {
	r := w.r
	if !r.inspection.isLayer && !r.seals.enabled {
		return nil
	}
	older := 0
	err := removeSnapshots(r.shared.options.Snapshots, r.group.ID, func(meta raft.SnapshotMeta) bool {
		if meta.Index < stored.Snapshot.Index {
			older++
		}
		return meta.Index > stored.Snapshot.Index && meta.Index < stored.Next
	})
	if err != nil {
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("cannot remove the unused snapshots: %w", err)})
	}
	if r.inspection.isLayer && older >= snapshotsKept {
		r.closing.compactAfterStart()
	}
	return nil
}

// isFrozen reports whether the snapshot pointer must stay, unless a snapshot is required.
func (w *wayBack) isFrozen() bool {
	return len(w.r.inspection.dropped) > 0 || w.r.seals.freezes()
}

// isLost reports whether the log points to a snapshot from which the previous program cannot rebuild its state.
func (w *wayBack) isLost() bool {
	reports := w.r.findings.record.Reports
	return reports[reportLostFields] != "" || reports[reportForced] != ""
}

// turn limits the log of a frozen replica. It may outgrow its limit for as long as the disk is known to have space.
func (w *wayBack) turn(time.Duration) {
	r := w.r
	dropped, wasDropping := r.inspection.dropped, w.dropping
	w.dropping = len(dropped) > 0
	tooLong := w.isFrozen() && r.snapshots.logBytes >= r.group.LogBytesPerSnapshot()
	switch {
	case wasDropping && !w.dropping: // The fields have left the schema.
		w.setLostFields("")
	case !tooLong || r.snapshots.running:
	case w.isLost(): // A longer log would not bring the data back.
		r.snapshots.require()
	case r.shared.Space == nil || r.space.Low || r.space.Full: // A longer log could fill the disk.
		r.snapshots.require()
	case w.dropping && !w.warned:
		w.warned = true
		r.checks.reportProblem("dropped", fmt.Errorf("the log grows, because this program drops %s, which the previous program can "+
			"rebuild only from the log; install this program on all members and end any hold, or go back", strings.Join(dropped, ", ")))
	}
}

// setLostFields replaces the warning about the log's size with the report of a loss, or with nothing.
func (w *wayBack) setLostFields(fields string) {
	w.warned = false
	w.r.checks.setProblem("dropped", nil)
	w.r.findings.report(reportLostFields, lostFieldsText(fields))
}

func lostFieldsText(fields string) string {
	if fields == "" {
		return ""
	}
	return "this server has lost " + fields + ", which a program dropped, because the log's size or a repair required a snapshot; " +
		"finish that release, or " + repairAdvice
}

const forcedSnapshotText = "a new program may have executed entries differently, and the log's size or a repair required a snapshot " +
	"of that state, so going back does not repair it; " + repairAdvice

// admits reports whether the log may point to a written snapshot, and records what is lost by that. dropped names the
// active fields that the snapshot lacks.
func (w *wayBack) admits(index raft.Index, dropped []string) bool {
	r, fields := w.r, strings.Join(dropped, ", ")
	switch {
	case r.snapshots.required:
		if fields != "" && len(r.inspection.dropped) > 0 {
			w.setLostFields(fields)
		}
		if r.findings.isInDoubt() || r.seals.enabled && !r.seals.own.MayPublish(index, false) {
			r.findings.report(reportForced, forcedSnapshotText)
		}
		return true
	case fields == "" && r.seals.mayPublish(index):
		return true
	case fields == "":
		if r.findings.isInDoubt() { // A backup may be made of it.
			r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the snapshot at %d may have a wrong state, so no restart uses it; "+
				"see `oarlock status`, and take a new backup after going back", index)})
		}
		return false
	}
	r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the snapshot at %d lacks %s, which this program drops, so no restart "+
		"uses it; a backup has that data only if it is taken with history", index, fields)})
	return false
}

// detach records a snapshot that the log will not point to, removes the previous such file, and then calls finish.
// With index 0, it only removes that file.
func (w *wayBack) detach(index raft.Index, finish func()) {
	r, previous := w.r, w.detached
	store, group, pointer := r.shared.options.Snapshots, r.group.ID, r.snapshots.newestIndex
	w.detached = index
	r.addJob(&funcJob{
		what: "remove a snapshot", lane: LaneSnapshot, smallWrite: true,
		run: func() error {
			return removeSnapshots(store, group, func(meta raft.SnapshotMeta) bool {
				return meta.Index == previous && pointer < previous && previous != index
			})
		},
		then: func(_ time.Duration, j *funcJob) {
			if j.failure != nil {
				r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("cannot remove the snapshot at %d: %w", previous, j.failure)})
			}
			finish()
		},
	})
}
