package replica

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// States that are saved for comparison, and states that were replaced, are snapshot files. They are stored under group
// ids that are derived from the group's own, so that no restore, transfer or compaction ever sees them.

// savedGroup returns the id under which the state of the latest CheckSave is stored.
func savedGroup(group raft.GroupID) raft.GroupID { return ^group }

// keptGroup returns the id under which the old states from before each state replacement are stored. The server never
// removes them.
func keptGroup(group raft.GroupID) raft.GroupID { return ^group ^ 1<<62 }

// saveState captures the state after the entries that were dispatched so far, and stores it under another group id.
// stateCopy also receives the state machine's bytes, unless it is nil.
func (s *snapshotter) saveState(under raft.GroupID, stateCopy io.Writer, finish func(now time.Duration, index raft.Index, err error)) {
	r := s.r
	applier, log := r.applier, r.shared.options.Log
	write := &WriteJob{ctx: r.ctx, snapshots: r.shared.options.Snapshots, space: r.shared.Space}
	abandon := func() { write.Drop(wire.ErrClosed) }
	writing := &funcJob{what: "save the state", lane: LaneSnapshot, abandon: abandon, then: func(now time.Duration, j *funcJob) {
		s.savingState = false
		finish(now, write.meta.Index, j.failure)
	}}
	replacesOlder, capture := under != keptGroup(r.group.ID), applier.Capture
	isForRecovery := under == apply.RecoveryGroup(r.group.ID)
	if isForRecovery {
		capture = applier.CaptureWithoutUpload
	}
	writing.run = func() error {
		defer abandon()
		groups, err := log.Groups()
		if err == nil && slices.Contains(groups, under) {
			err = fmt.Errorf("this server has a group with the id %d, which saved states would use", under)
		}
		if err == nil && replacesOlder {
			err = removeSnapshots(write.snapshots, under, func(raft.SnapshotMeta) bool { return true })
		}
		if err != nil {
			return err
		}
		write.image.Meta.Group, write.image.StateCopy = under, stateCopy
		if !isForRecovery && stateCopy == nil { // Equal hollow snapshots would not show that the states agree.
			write.image.AllowHollow()
		}
		write.Step()
		return errors.Join(write.err, write.retryableErr)
	}
	s.savingState = true
	r.addJobPair(&funcJob{
		what: "capture the state", lane: LaneApply,
		run: func() (err error) {
			write.image, err = capture()
			return err
		},
	}, writing)
}

// FindSavedState returns the state that a check has saved at index, or for index 0 the state from before the latest
// replacement.
func FindSavedState(store persistentlog.Snapshots, group raft.GroupID, index raft.Index) (raft.SnapshotMeta, error) {
	if index == 0 {
		list, err := store.List(keptGroup(group))
		if len(list) == 0 || err != nil { // fail on any error, because List may have omitted the latest state
			return raft.SnapshotMeta{}, errors.Join(errors.New("this server has no readable state from a replacement"), err)
		}
		return list[0], nil
	}
	list, err := store.List(savedGroup(group))
	for _, meta := range list {
		if meta.Index == index {
			return meta, nil
		}
	}
	return raft.SnapshotMeta{}, errors.Join(fmt.Errorf("this server has no saved state at entry %d: save the states again", index), err)
}
