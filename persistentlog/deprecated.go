package persistentlog

import (
	"io"

	"github.com/oarlock/oarlock/raft"
)

// Spine is the former name of GroupMetadata.
//
// Deprecated: Use GroupMetadata.
type Spine = GroupMetadata

// NewSpine is the former name of NewGroupMetadata.
//
// Deprecated: Use NewGroupMetadata.
func NewSpine(state State) (*GroupMetadata, error) { return NewGroupMetadata(state) }

// Birth is the former name of Bootstrap.
//
// Deprecated: Use Bootstrap.
func (s *GroupMetadata) Birth() raft.Birth { return s.Bootstrap() }

// Trail is the former name of TermRuns.
//
// Deprecated: Use TermRuns.
func (s *GroupMetadata) Trail() []raft.TermRun { return s.TermRuns() }

// Roomy is the former name of SpaceManaged.
//
// Deprecated: Use SpaceManaged.
type Roomy = SpaceManaged

// RoomAlarm is the former name of SpaceAlarm.
//
// Deprecated: Use SpaceAlarm.
type RoomAlarm = SpaceAlarm

// ErrNoRoom is the former name of ErrNoSpace.
//
// Deprecated: Use ErrNoSpace.
var ErrNoRoom = ErrNoSpace

// Hold is the former name of LockDir.
//
// Deprecated: Use LockDir.
func Hold(dir string) (io.Closer, error) { return LockDir(dir) }
