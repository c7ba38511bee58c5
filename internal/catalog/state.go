// Package catalog is the replicated record of a cluster's shard sets, and of the servers that hold each shard
// (design/shards.md#catalog). It decides nothing: package placement chooses the servers that each shard should have, and
// each shard's leader reports the actual members.
//
// The encodings of State and Command are stored in logs and snapshots, and Request and Answer are part of the client
// protocol. A change to what a command does needs a new version of the Machine.
package catalog

import (
	"cmp"
	"math/bits"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Group is the id of the catalog's own group. The groups of shards have higher ids.
const Group = wire.CatalogGroup

// LabelRecord names the local record that identifies a group's shard, so that a server can open the group without the
// catalog.
const LabelRecord = "placement"

// The defaults and limits of a set.
const (
	CountDefault    = 256
	CountMax        = 16384 // keeps an encoded Map below the size limit for query results
	ReplicasDefault = 3
	NameBytesMax    = 64
)

// ShardOf returns the shard of a key, from 0 to count - 1.
func ShardOf(key []byte, count int) int {
	shard, _ := bits.Mul64(xxhash.Sum64(key), uint64(count))
	return int(shard)
}

// State is the catalog at one revision. Nothing that it refers to is ever modified.
type State struct {
	Revision uint64       `msgpack:"revision"` // counts the commands that have changed something
	LastID   raft.GroupID `msgpack:"last_id"`  // the highest id that was given to a group
	Paused   bool         `msgpack:"paused"`   // balancing is paused; shards still move for other reasons

	// Servers are the members of the default group of Cluster, as of the entry ServersIndex. They are sorted by id.
	Servers         []Server       `msgpack:"servers"`
	Cluster         raft.ClusterID `msgpack:"cluster"`
	ServersIndex    raft.Index     `msgpack:"servers_index"`
	ServersRevision uint64         `msgpack:"servers_revision"` // the revision at which Servers last changed

	Sets   []*Set    `msgpack:"sets"`   // sorted by name
	Groups []*Record `msgpack:"groups"` // sorted by id
}

// Store identifies one data directory of one server.
type Store struct {
	_msgpack struct{} `msgpack:",as_array"` //nolint:unused // The encoder reads the tag.

	Server raft.ServerID
	ID     raft.StoreID
}

// StoreOf returns the store of a member.
func StoreOf(m raft.Member) Store { return Store{Server: m.ID, ID: m.Store} }

// Server is a member of the cluster.
type Server struct {
	Store   Store  `msgpack:"store"`
	Address string `msgpack:"address"`
	Voter   bool   `msgpack:"voter"` // the server votes in the default group, and therefore in the catalog

	Registered bool     `msgpack:"registered"` // the server has reported its zone and kinds
	Zone       string   `msgpack:"zone"`       // a server without a zone counts as a zone of its own
	Kinds      []string `msgpack:"kinds"`

	Draining bool `msgpack:"draining"`
	Down     bool `msgpack:"down"` // the catalog's leader cannot reach it
}

// Member returns the server as a member of a group.
func (s *Server) Member() raft.Member {
	return raft.Member{ID: s.Store.Server, Store: s.Store.ID, Address: s.Address}
}

// Accepts reports whether the server may be given a replica of a kind, now or when it is reachable again.
func (s *Server) Accepts(kind string) bool { return !s.Draining && slices.Contains(s.Kinds, kind) }

// Set is a shard set.
type Set struct {
	ID       raft.GroupID   `msgpack:"id"` // distinguishes this set from earlier sets with the same name
	Name     string         `msgpack:"name"`
	Kind     string         `msgpack:"kind"`
	Replicas int            `msgpack:"replicas"`
	Groups   []raft.GroupID `msgpack:"groups"` // the group of each shard
}

// Phase is the stage of a group's life.
type Phase uint8

// The phases.
const (
	// Creating means that only the stores in Members may bootstrap the group. No client learns its id, so the controller
	// may abandon the group and create another for the shard.
	Creating Phase = 1
	Active   Phase = 2
	Deleted  Phase = 3 // the record remains until no store holds the group
	// Recovering means that the group's only member is receiving the data of a lost group. No client learns its id.
	Recovering Phase = 4
	Retired    Phase = 5 // replaced by a recovery; the stopped replicas are kept until the group is discarded
)

// String returns the phase in one word.
func (p Phase) String() string {
	if names := [...]string{Creating: "creating", Active: "active", Deleted: "deleted", Recovering: "recovering", Retired: "retired"}; p > 0 && int(p) < len(names) {
		return names[p]
	}
	return "unknown"
}

// Record describes the group of one shard. All its lists are sorted by server id.
type Record struct {
	_msgpack struct{} `msgpack:",as_array"` //nolint:unused // The encoder reads the tag.

	ID       raft.GroupID
	Set      string
	Kind     string
	Shard    int
	Count    int
	Phase    Phase
	Revision uint64 // the catalog revision at which this record last changed

	// Wanted and Leader are the wish: the servers that should be the voters, and the one that should lead.
	Wanted []raft.ServerID
	Leader raft.ServerID

	// Members is the group's actual, committed membership as of the log position At. MembersIndex is the index of the entry
	// that set this membership. Before a recovered group's first report, At has only Recover.Above.
	Members      []Store
	MembersIndex raft.Index
	At           wire.Position

	// Holders lists every store that may have data of the group. A store that is neither wanted nor a member is a *leaver*:
	// it must erase its replica and confirm that, before it can get a replica of the group again.
	Holders []Store

	Seed *Seed // how the first replica is created; nil unless the group is Recovering, or Kept is known
}

// Info returns the description of the group that is passed to its state machine.
func (r *Record) Info() statemachine.GroupInfo {
	return statemachine.GroupInfo{ID: uint64(r.ID), Set: r.Set, Kind: r.Kind, Shard: r.Shard, Count: r.Count}
}

// BeginsHigh reports whether a new group must begin above the fencing tokens of deleted sets. Its preferred leader then creates
// it alone, and adds the other members (design/shards.md#fencing-tokens). Other new groups have no preferred leader yet.
func (r *Record) BeginsHigh() bool { return r.Phase == Creating && r.Leader != 0 }

// Needs reports whether a store must run a replica of the group.
func (r *Record) Needs(s Store) bool {
	return r.IsCurrent() && slices.Contains(r.Holders, s) && (slices.Contains(r.Wanted, s.Server) || slices.Contains(r.Members, s))
}

// IsLeaver reports whether a store must erase its replica of the group.
func (r *Record) IsLeaver(s Store) bool {
	return r.Phase != Retired && slices.Contains(r.Holders, s) && !r.Needs(s)
}

// HasLeavers reports whether any store must erase its replica of the group.
func (r *Record) HasLeavers() bool { return slices.ContainsFunc(r.Holders, r.IsLeaver) }

// Server returns a server, or nil.
func (s *State) Server(id raft.ServerID) *Server {
	at, found := slices.BinarySearchFunc(s.Servers, id, func(v Server, id raft.ServerID) int { return cmp.Compare(v.Store.Server, id) })
	if !found {
		return nil
	}
	return &s.Servers[at]
}

// Knows reports whether a store is the current store of a server.
func (s *State) Knows(store Store) bool {
	server := s.Server(store.Server)
	return server != nil && server.Store == store
}

// Set returns a set, or nil.
func (s *State) Set(name string) *Set {
	if at, found := s.findSet(name); found {
		return s.Sets[at]
	}
	return nil
}

func (s *State) findSet(name string) (int, bool) {
	return slices.BinarySearchFunc(s.Sets, name, func(v *Set, name string) int { return cmp.Compare(v.Name, name) })
}

// MayReplaceDeleted reports whether a deleted set may have had the name of this one. The catalog forgets such names, but a
// deleted set leaves a gap in the ids. So does a shard that has been given a new group twice.
func (s *State) MayReplaceDeleted(set *Set) bool {
	unexplained := int(set.ID - Group - 1)
	for _, other := range s.Sets {
		if other.ID >= set.ID {
			continue
		}
		unexplained -= len(other.Groups) // The first groups of a set have consecutive ids.
		for _, id := range other.Groups {
			if id >= other.ID+raft.GroupID(len(other.Groups)) && id < set.ID {
				unexplained--
			}
		}
	}
	return unexplained > 0
}

// Record returns the record of a group, or nil.
func (s *State) Record(id raft.GroupID) *Record {
	if at, found := s.findRecord(id); found {
		return s.Groups[at]
	}
	return nil
}

func (s *State) findRecord(id raft.GroupID) (int, bool) {
	return slices.BinarySearchFunc(s.Groups, id, func(r *Record, id raft.GroupID) int { return cmp.Compare(r.ID, id) })
}

// IsLost reports whether an active group has no recorded member that still belongs to the cluster. That is also the case
// after a restore, until the group's leader has reported.
func (s *State) IsLost(r *Record) bool {
	return r.Phase == Active && !slices.ContainsFunc(r.Members, s.Knows)
}

// IsReplacing reports whether a group has yet to put a server's new store in the place of its lost one, and is able to.
func (s *State) IsReplacing(r *Record, store Store) bool {
	isFormer := func(m Store) bool { return m.Server == store.Server && m != store }
	if r.Phase != Active || !r.Needs(store) || !slices.ContainsFunc(r.Members, isFormer) {
		return false
	}
	running := 0
	for _, m := range r.Members {
		if s.Knows(m) && !s.Server(m.Server).Down {
			running++
		}
	}
	return 2*running > len(r.Members)
}

// IsMoving reports whether the members of an active group differ from the wish.
func (s *State) IsMoving(r *Record) bool {
	return r.Phase == Active && !slices.EqualFunc(r.Wanted, r.Members, func(id raft.ServerID, m Store) bool { return m.Server == id && s.Knows(m) })
}
