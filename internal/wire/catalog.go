package wire

import (
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// CatalogGroup is the id of the catalog's group. Once a cluster has a catalog, all higher group ids are reserved for its shards.
const CatalogGroup raft.GroupID = 1 << 40

// CatalogMark is the part of the default group's Rules that says which catalog the cluster has (design/shards.md#catalog).
type CatalogMark struct {
	Cluster raft.ClusterID // the cluster that the catalog belongs to; after a restore, still the old cluster
	Founder raft.StoreID   // the one store that bootstraps the catalog
	Active  bool           // the catalog has reached all voters; until then it is empty and can be replaced
}

// IsZero reports whether no catalog was ever requested.
func (m CatalogMark) IsZero() bool { return m == CatalogMark{} }

// Position is the term and the index of a log entry.
type Position struct {
	_msgpack struct{} `msgpack:",as_array"` //nolint:unused // The encoder reads the tag.

	Term  raft.Term
	Index raft.Index
}

// Before reports whether p is older than o, in the order in which Raft compares logs.
func (p Position) Before(o Position) bool {
	return p.Term < o.Term || p.Term == o.Term && p.Index < o.Index
}

// PlacedReplica describes this server's replica of a group to the code that places shards.
type PlacedReplica struct {
	Stored bool // the replica is not open, and its log says that this server is a member
	Open   bool // the replica is open; if false, the remaining fields are unset

	Stopped    bool
	Failure    error          // why the replica has stopped, unless it was closed
	Aborted    *AbortedChange // the latest one that this replica has led, or nil
	Status     raft.Status
	CommitTerm raft.Term    // the term of the entry Status.Commit
	Founder    raft.StoreID // the store of the first initial member; zero until the bootstrap is complete
	Mark       CatalogMark
	Level      uint64
	Jumped     bool // the group comes from a restore or a recovery, or has begun high
}

// AbortedChange describes a membership change that has failed because of a new member.
type AbortedChange struct {
	Index  raft.Index // the entry that has ended the change
	Server raft.ServerID
	Reason error
}

// Cause shortens the error of a replica for other servers: one line of limited length, without the stack of a panic.
func Cause(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return fmt.Sprintf("%.300s", line)
}
