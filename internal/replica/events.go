package replica

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// EventKind is the kind of an Event.
type EventKind uint8

// The event kinds. Package server describes them. Their numbers are public, so add new ones at the end.
const (
	EventTrace EventKind = iota + 1
	EventRole
	EventLeader
	EventMembership
	EventSnapshot
	EventSnapshotFetch
	EventInstalled
	EventCompacted
	EventDropped
	EventProblem
	EventFenced
	EventDroppedEvents
	EventSlowApply
	EventChangeEnded
	EventChangeAborted
	EventTransferEnded
	EventRemoved
	EventRollback
	EventDifference
	EventQuarantine
	EventUpgrade

	// EventKinds is greater than every EventKind.
	EventKinds = iota + 1
)

var eventNames = [...]string{
	EventTrace: "trace", EventRole: "role", EventLeader: "leader", EventMembership: "membership", EventSnapshot: "snapshot",
	EventSnapshotFetch: "snapshot fetch", EventInstalled: "installed", EventCompacted: "compacted", EventDropped: "dropped message",
	EventProblem: "trouble", EventFenced: "stopped after a failure", EventDroppedEvents: "dropped events",
	EventSlowApply: "slow apply", EventChangeEnded: "membership change ended", EventChangeAborted: "membership change given up",
	EventTransferEnded: "leadership transfer ended", EventRemoved: "removed", EventRollback: "set back to a backup",
	EventDifference: "replicas differ", EventQuarantine: "quarantined",
	EventUpgrade: "active version",
}

// String returns the name of the event kind as it appears in log messages.
func (k EventKind) String() string {
	if int(k) < len(eventNames) && eventNames[k] != "" {
		return eventNames[k]
	}
	return "event"
}

// Event is something that happened on this server. Package server says which fields each kind sets.
type Event struct {
	Kind    EventKind
	Group   raft.GroupID
	Term    raft.Term
	Index   raft.Index
	Role    raft.Role
	Server  raft.ServerID
	Err     error
	Trace   raft.Trace
	Dropped uint64
	Elapsed time.Duration
	Version uint64
	Level   uint64 `json:",omitempty" msgpack:",omitempty"`
}

func (r *Replica) emitEvent(e Event) {
	e.Group = r.group.ID
	if e.Term == 0 {
		e.Term = r.term
	}
	r.work.Events = append(r.work.Events, e)
}
