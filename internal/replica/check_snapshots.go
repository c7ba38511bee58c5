package replica

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash"
	"io"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

var errOtherSnapshot = errors.New("it is writing another snapshot; try again")

// examineSnapshot takes a snapshot at the index of a check, if the check saves the state, or if nothing else can show that
// the states are equal (design/upgrades.md#state-checks). One snapshot serves both, because a state machine never has two.
func (c *stateChecks) examineSnapshot(own *ownCheck) {
	r := c.r
	saves := own.request.Action == wire.CheckSave
	var sum hash.Hash
	if own.request.HashSnapshot && !c.hasHasher {
		sum = sha256.New()
	}
	if !saves && sum == nil {
		return
	}
	if r.snapshots.savingState || r.snapshots.running {
		own.noteSnapshot(sum, 0, errOtherSnapshot)
		return
	}
	own.jobs++
	finish := func(now time.Duration, index raft.Index, err error) {
		own.jobs--
		own.noteSnapshot(sum, index, err)
		c.sendReportIfReady(now, own)
	}
	if saves {
		r.snapshots.saveState(savedGroup(r.group.ID), sum, finish)
	} else {
		r.snapshots.copyState(sum, finish)
	}
}

// noteSnapshot puts the outcome of examineSnapshot into the report. sum is nil unless the snapshot was to be hashed.
func (own *ownCheck) noteSnapshot(sum hash.Hash, index raft.Index, err error) {
	report := &own.report
	isTaken, failure := err == nil && index == own.request.Index, ""
	if err != nil {
		failure = err.Error()
	}
	report.Retry = report.Retry || errors.Is(err, errOtherSnapshot)
	if own.request.Action == wire.CheckSave {
		report.Saved, report.SaveError = isTaken, failure
	}
	switch {
	case sum == nil:
	case isTaken:
		report.SnapshotHash = max(binary.BigEndian.Uint64(sum.Sum(nil)), 1) // Zero means that there is none.
	default:
		report.SnapshotError = failure
	}
}

// copyState is like saveState, but stores nothing.
func (s *snapshotter) copyState(to io.Writer, finish func(now time.Duration, index raft.Index, err error)) {
	r := s.r
	ctx, applier := r.ctx, r.applier
	var image *apply.Image
	var index raft.Index
	abandon := func() { (&WriteJob{image: image}).Drop(wire.ErrClosed) }
	writing := &funcJob{
		what: "hash a snapshot", lane: LaneSnapshot, abandon: abandon,
		run: func() (err error) {
			defer func() { err = errors.Join(err, image.Close()) }()
			index, image.StateCopy = image.Meta.Index, to
			return image.Write(ctx, io.Discard)
		},
		then: func(now time.Duration, j *funcJob) {
			s.setBorrowed(false)
			finish(now, index, j.failure)
		},
	}
	s.setBorrowed(true)
	r.addJobPair(&funcJob{
		what: "capture the state", lane: LaneApply,
		run: func() (err error) {
			image, err = applier.Capture()
			return err
		},
	}, writing)
}
