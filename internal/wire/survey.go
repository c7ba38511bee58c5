package wire

import "github.com/oarlock/oarlock/raft"

// SurveyRequest is the notice that asks a server for the report of one replica.
type SurveyRequest struct {
	Survey uint64 `msgpack:"survey"`         // repeated in the response
	Host   bool   `msgpack:"host,omitempty"` // asks for ReplicaReport.Host too
}

// SurveyResponse is the notice that answers a SurveyRequest.
type SurveyResponse struct {
	Survey     uint64            `msgpack:"survey"`
	Report     ReplicaReport     `msgpack:"report"`
	Membership *ClientMembership `msgpack:"membership,omitempty"` // only from a leader
}

// ReplicaReport holds the facts about one replica from which package health judges its group. A server may leave out
// any fact, so the zero value always means "healthy, or not known".
type ReplicaReport struct {
	// These fields come from the message and from SurveyResponse.Membership.
	Group      raft.GroupID      `msgpack:"-"`
	Server     raft.ServerID     `msgpack:"-"`
	Store      raft.StoreID      `msgpack:"-"`
	Membership raft.MembershipAt `msgpack:"-"`

	Term      uint64           `msgpack:"term"`
	Leader    uint64           `msgpack:"leader"` // equal to Server if the replica leads; 0 if it knows no leader
	Followers []FollowerReport `msgpack:"followers,omitempty"`

	NotOpen     bool `msgpack:"not_open,omitempty"`
	Stopped     bool `msgpack:"stopped,omitempty"`
	LostData    bool `msgpack:"lost_data,omitempty"`
	StorageHung bool `msgpack:"storage_hung,omitempty"`
	DiskFull    bool `msgpack:"disk_full,omitempty"`
	ApplyHung   bool `msgpack:"apply_hung,omitempty"`
	NoSnapshot  bool `msgpack:"no_snapshot,omitempty"`
	Quarantined bool `msgpack:"quarantined,omitempty"`

	Host *HostReport `msgpack:"host,omitempty"`
}

// FollowerReport is a leader's view of another member.
type FollowerReport struct {
	Server   uint64   `msgpack:"server"`
	Store    [16]byte `msgpack:"store"`
	Silent   bool     `msgpack:"silent,omitempty"`   // it has not responded for an election timeout
	Fetching bool     `msgpack:"fetching,omitempty"` // it needs the leader's snapshot before it can store entries
	LostData bool     `msgpack:"lost_data,omitempty"`
	DiskFull bool     `msgpack:"disk_full,omitempty"`
	Old      bool     `msgpack:"old,omitempty"`    // it runs release 0.2.0 or earlier, which answers no survey
	Behind   uint64   `msgpack:"behind,omitempty"` // entries of the leader's log that it has not acknowledged
}

// HostReport holds the facts about a server that do not depend on a group.
type HostReport struct {
	Version  string `msgpack:"version"`
	Page     string `msgpack:"page,omitempty"`     // the address on which its monitoring port listens
	Problems int    `msgpack:"problems,omitempty"` // the length of its list of problems
}
