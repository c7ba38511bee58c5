package server

import (
	"cmp"
	"context"
	"fmt"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// SubmitSnapshot is the asynchronous form of TakeSnapshot. If the snapshot itself fails, the error matches ErrSnapshot.
func (s *Server) SubmitSnapshot(group raft.GroupID, done Completion) {
	s.pool.run(func() {
		answer, err := s.takeSnapshotForClient(group)
		done.Complete(answer, err)
	})
}

func (s *Server) takeSnapshotForClient(group raft.GroupID) (answer []byte, err error) {
	defer panics.Recover(func() string { return "take a snapshot" }, &err)
	if err := s.TakeSnapshot(context.Background(), group); err != nil { // closing the server ends the call
		if wire.CodeOf(err) == wire.CodeUnknown {
			err = fmt.Errorf("%w: %s", ErrSnapshot, err.Error())
		}
		return nil, err
	}
	list, err := s.options.Snapshots.List(group)
	if len(list) == 0 {
		return nil, fmt.Errorf("%w: %w", ErrSnapshot, cmp.Or(err, apply.ErrNothingApplied))
	}
	return wire.EncodeClientValue(wire.ClientSnapshot{Index: uint64(list[0].Index)})
}
