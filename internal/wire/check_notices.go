package wire

import (
	"bytes"
	"cmp"

	"github.com/oarlock/oarlock/raft"
)

// CheckNotice is a notice of the state checks. Exactly one field is set.
type CheckNotice struct {
	Request *CheckRequest `msgpack:"request,omitempty"` // from the leader
	Reply   *CheckReply   `msgpack:"reply,omitempty"`   // to the leader
	Wanted  *CheckWanted  `msgpack:"wanted,omitempty"`  // to the leader
}

// CheckID identifies one check of a group, and orders it among the others.
type CheckID struct {
	Term     raft.Term `msgpack:"term"`
	Sequence uint64    `msgpack:"sequence"`
}

// Compare returns a negative number if id is earlier than other, and a positive number if it is later.
func (id CheckID) Compare(other CheckID) int {
	return cmp.Or(cmp.Compare(id.Term, other.Term), cmp.Compare(id.Sequence, other.Sequence))
}

// CheckRequest names the index of a check. The leader repeats it with the reports that it has collected.
type CheckRequest struct {
	ID    CheckID    `msgpack:"id"`
	Index raft.Index `msgpack:"index"`
	Hash  bool       `msgpack:"hash,omitempty"` // the reports should contain state hashes
	// Action is set if an operator has requested the check. Hashing then has no time budget.
	Action  CheckAction   `msgpack:"action,omitempty"`
	Reports []CheckReport `msgpack:"reports,omitempty"`
}

// CheckReply answers a CheckRequest.
type CheckReply struct {
	ID     CheckID      `msgpack:"id"`
	Report *CheckReport `msgpack:"report,omitempty"` // nil if it is not ready, or if the leader already has it
	Seen   int          `msgpack:"seen,omitempty"`   // the number of reports in the request
}

// CheckWanted asks the leader for a check. If Snapshot is not zero, it asks instead for a snapshot that covers that
// entry.
type CheckWanted struct {
	Snapshot raft.Index `msgpack:"snapshot,omitempty"`
}

// CheckReplica identifies a replica.
type CheckReplica struct {
	Server raft.ServerID `msgpack:"server"`
	Store  raft.StoreID  `msgpack:"store"`
}

// Compare orders replicas by server and store.
func (r CheckReplica) Compare(other CheckReplica) int {
	return cmp.Or(cmp.Compare(r.Server, other.Server), bytes.Compare(r.Store[:], other.Store[:]))
}

// CheckReport describes one replica at the index of a check.
type CheckReport struct {
	Replica CheckReplica `msgpack:"replica"`
	Build   uint64       `msgpack:"build"`
	// Missed says why the replica has not examined its state at the index. Retry means that another check is likely to
	// succeed where this one, or its saving of the state, has failed.
	Missed string `msgpack:"missed,omitempty"`
	Retry  bool   `msgpack:"retry,omitempty"`

	Hashed    bool   `msgpack:"hashed,omitempty"`
	StateHash uint64 `msgpack:"state_hash,omitempty"`
	// Declared means that a schema or a declared version defines the state hash, so other builds compute the same one.
	Declared      bool  `msgpack:"declared,omitempty"`
	HashDeferred  bool  `msgpack:"hash_deferred,omitempty"` // the time budget did not allow the requested hash
	HashWaitNanos int64 `msgpack:"hash_wait,omitempty"`     // how long until the budget allows the next one

	// Marks are running sums of results, sorted by index. The replica has executed all entries between them.
	Marks []CheckMark `msgpack:"marks,omitempty"`
	// Results are the differences of results that the replica knows. No later check could find them again.
	Results   []CheckPair `msgpack:"results,omitempty"`
	Dismissed raft.Index  `msgpack:"dismissed,omitempty"` // differences of results up to here were dismissed
	Replaced  raft.Index  `msgpack:"replaced,omitempty"`  // the index of the state that last replaced this replica's
	Restore   raft.Index  `msgpack:"restore,omitempty"`   // a snapshot that the replica restored with another hash

	Quarantined bool   `msgpack:"quarantined,omitempty"`
	Released    bool   `msgpack:"released,omitempty"`
	Saved       bool   `msgpack:"saved,omitempty"`
	SaveError   string `msgpack:"save_error,omitempty"`
}

// CheckMark is the sum of the hashes of a replica's results up to an entry. Only the difference between two marks of
// one report has a meaning.
type CheckMark struct {
	Index raft.Index `msgpack:"index"`
	Sum   uint64     `msgpack:"sum"`
}

// CheckRange locates a difference. It is zero if there is none.
type CheckRange struct {
	After   raft.Index `msgpack:"after"`   // the replicas agreed at this entry
	Through raft.Index `msgpack:"through"` // they first differed at this one
	Latest  raft.Index `msgpack:"latest"`  // they last differed at this one
}

// CheckPair is what the checks have shown about two replicas. A is ordered before B.
type CheckPair struct {
	A       CheckReplica `msgpack:"a"`
	B       CheckReplica `msgpack:"b"`
	State   CheckRange   `msgpack:"state"`
	Results CheckRange   `msgpack:"results"`

	StateCheck      CheckID    `msgpack:"state_check"`      // the latest check that compared their states
	StateAgreed     raft.Index `msgpack:"state_agreed"`     // the latest index at which their states were equal
	ResultsCompared raft.Index `msgpack:"results_compared"` // the end of the latest range of results that was compared
}

// CheckRecord is the local record in which a replica keeps the findings of the checks across restarts.
type CheckRecord struct {
	Store raft.StoreID `msgpack:"store"` // a record of another store is ignored
	// Quarantine is the index of the check that caused the quarantine, or zero.
	Quarantine raft.Index  `msgpack:"quarantine"`
	Released   bool        `msgpack:"released"`
	Pairs      []CheckPair `msgpack:"pairs"`
	Dismissed  raft.Index  `msgpack:"dismissed"`
	Replaced   raft.Index  `msgpack:"replaced"`
	Restore    raft.Index  `msgpack:"restore"`
}

// SnapshotHash is the state hash that a replica had when it captured a snapshot. A local record lists the latest ones.
type SnapshotHash struct {
	Index    raft.Index `msgpack:"index"`
	Size     int64      `msgpack:"size"`
	Checksum uint32     `msgpack:"checksum"`
	Build    uint64     `msgpack:"build"`
	Hash     uint64     `msgpack:"hash"`
}
