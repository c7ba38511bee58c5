package client

import (
	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/raft"
)

// Consistency sets how up to date the result of a query must be. The zero value is Linearizable.
type Consistency = raft.Consistency

// The levels of consistency. docs/build/reads.md compares them.
const (
	// Linearizable reads reflect every write that was acknowledged before the query began. This is the default.
	Linearizable = raft.Linearizable
	// Stale reads return the local state of the responding server, which may be arbitrarily out of date.
	Stale = raft.Stale
	// Lease reads rely on the leader's lease instead of a heartbeat round. They are linearizable provided that the
	// servers' clocks run at the same rate.
	Lease = raft.Lease
	// Bounded reads reflect all writes acknowledged more than MaxAge ago and all log entries up to MinIndex. Set either
	// field or both.
	Bounded = raft.Bounded
)

// ReadFrom selects the servers that answer queries.
type ReadFrom = clientcore.ReadFrom

const (
	// ReadLeader sends queries to the leader. A Stale query goes to the server that the client is connected to.
	ReadLeader ReadFrom = clientcore.ReadLeader
	// ReadAny sends queries to a randomly chosen server over a connection that is not used for proposals. This spreads
	// the read load of many clients across the cluster. The client switches servers every few minutes, or when its
	// server fails. All consistency levels are supported, because a follower asks the leader for the read index when
	// necessary.
	ReadAny ReadFrom = clientcore.ReadAny
)
