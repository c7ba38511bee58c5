package wire

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// Right is a client's permission level. Each level includes the lower ones.
type Right uint8

// The rights of clients.
const (
	RightNone  Right = 1 // only connect: MethodHello and MethodPing
	RightRead  Right = 2 // queries, status, the list of members, and feeds unless access to them is denied
	RightWrite Right = 3 // commands
	RightAdmin Right = 4 // members, leadership, snapshots, backups, upgrades and state checks
)

// String returns the right as errors show it, for example "to write".
func (r Right) String() string {
	switch r {
	case RightNone:
		return "to connect"
	case RightRead:
		return "to read"
	case RightWrite:
		return "to write"
	case RightAdmin:
		return "to administer"
	}
	return fmt.Sprintf("right-%d", uint8(r))
}

// methodRights lists the right that each method needs. A method that is not listed needs RightAdmin.
var methodRights = [MethodLast + 1]Right{
	MethodHello: RightNone, MethodPing: RightNone,
	MethodQuery: RightRead, MethodBarrier: RightRead, MethodStatus: RightRead, MethodMembers: RightRead,
	MethodPlanMembership: RightRead, MethodUpgradeStatus: RightRead, MethodWait: RightRead, MethodWaitCancel: RightRead,
	MethodPropose: RightWrite, MethodSessionOpen: RightWrite, MethodSessionKeep: RightWrite, MethodSessionClose: RightWrite,
	MethodChangeMembership: RightAdmin, MethodTransferLeadership: RightAdmin, MethodStepDown: RightAdmin,
	MethodBackupOpen: RightAdmin, MethodBackupRead: RightAdmin, MethodSnapshot: RightAdmin, MethodRollback: RightAdmin,
	MethodUpgrade: RightAdmin, MethodCheck: RightAdmin, MethodSavedStateOpen: RightAdmin, MethodReleaseQuarantine: RightAdmin,
	MethodReplaceState: RightAdmin, MethodBackupOpenPaced: RightAdmin, MethodBackupRecord: RightAdmin, MethodForceStart: RightAdmin,
	MethodLogRead: RightAdmin, MethodArchiveRecord: RightAdmin, MethodInvite: RightAdmin, MethodBootstrap: RightAdmin,
	MethodStatusPage: RightRead, MethodSchema: RightRead, MethodRows: RightAdmin, MethodRevoke: RightAdmin,
	MethodFeedRead: RightRead, MethodFeedSnapshot: RightRead, MethodFeedSnapshotRead: RightRead,
}

// Right returns the right that a client needs for the method.
func (m Method) Right() Right {
	if m > 0 && int(m) < len(methodRights) && methodRights[m] != 0 {
		return methodRights[m]
	}
	return RightAdmin
}

// ReadsFeed reports whether the method reads the feed. Such a method needs a separate permission, in addition to its Right.
func (m Method) ReadsFeed() bool {
	return m == MethodFeedRead || m == MethodFeedSnapshot || m == MethodFeedSnapshotRead
}

// RequestCheck returns an error if a client may not make a request. change is nil unless the request has one.
type RequestCheck func(method Method, group raft.GroupID, change *raft.MembershipChange) error

// ClientSnapshot is the result of the snapshot method.
type ClientSnapshot struct {
	Index uint64 `msgpack:"index"` // the last entry that the newest snapshot includes
}
