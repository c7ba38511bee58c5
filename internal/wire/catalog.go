package wire

import "github.com/oarlock/oarlock/raft"

// CatalogGroup is the id of the catalog's group. Once a cluster has a catalog, all ids from here on belong to it.
const CatalogGroup raft.GroupID = 1 << 40

// CatalogMark is the part of the default group's Rules that says which catalog the cluster has (decision 86).
type CatalogMark struct {
	Cluster raft.ClusterID // differs from the server's cluster after a restore
	Founder raft.StoreID   // the one store that bootstraps the catalog
	Active  bool           // the catalog has reached all voters; until then it is empty, and another may replace it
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

// PlacedReplica is what the placement of shards knows of this server's replica of a group.
type PlacedReplica struct {
	Stored bool // the replica is not open, and its log says that this server is a member
	Open   bool // the remaining fields are set only if this one is

	Stopped    bool
	Status     raft.Status
	CommitTerm raft.Term    // the term of the entry Status.Commit
	Founder    raft.StoreID // the store of the first initial member; zero until the bootstrap is complete
	Mark       CatalogMark
}
