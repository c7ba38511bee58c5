package persistentlog

import (
	"io"

	"github.com/oarlock/oarlock/raft"
)

// Spine is another name for GroupMetadata.
type Spine = GroupMetadata

// NewSpine is another name for NewGroupMetadata.
func NewSpine(state State) (*GroupMetadata, error) { return NewGroupMetadata(state) }

// Birth is another name for Bootstrap.
func (s *GroupMetadata) Birth() raft.Birth { return s.Bootstrap() }

// Trail is another name for TermRuns.
func (s *GroupMetadata) Trail() []raft.TermRun { return s.TermRuns() }

// Roomy is another name for SpaceManaged.
type Roomy = SpaceManaged

// RoomAlarm is another name for SpaceAlarm.
type RoomAlarm = SpaceAlarm

// ErrNoRoom is another name for ErrNoSpace.
var ErrNoRoom = ErrNoSpace

// Hold is another name for LockDir.
func Hold(dir string) (io.Closer, error) { return LockDir(dir) }
