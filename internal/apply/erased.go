package apply

import (
	"errors"

	"github.com/oarlock/oarlock/raft"
)

// ErrErased is the value of Recovery.Lost for a replica that was erased. It is not a failure.
var ErrErased = errors.New("this server's replica was erased")

// FileGroups returns the ids under which an Applier keeps snapshot files of a group.
func FileGroups(group raft.GroupID) []raft.GroupID {
	return []raft.GroupID{group, RecoveryGroup(group), replayGroup(group)}
}

// StateRecords returns the names of an Applier's records that describe the state.
func StateRecords() []string {
	return []string{emptyStateRecord, emptyStatePanicRecord, feedRecordName, unprovenRecord}
}
