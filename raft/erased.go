package raft

import "math"

// A server that has left a group may erase its state and its committed entries (design/shards.md#erasure). It keeps what Raft
// requires it to remember: the bootstrap record, its term and vote, and the position of its log. So it never bootstraps
// the group again, and it votes as it would have with all its entries. Until it has installed a snapshot, it starts no
// election and accepts no entries. A leader therefore cannot make it a voter while it has no state.

// erasedChecksum, together with a size of zero, marks the snapshot pointer of an erased replica. No real snapshot has
// this combination.
const erasedChecksum = math.MaxUint32 - 1

// AsErased returns the snapshot pointer of a replica that has erased its state and its log up to the index of m.
func (m SnapshotMeta) AsErased() SnapshotMeta {
	m.Size, m.Checksum = 0, erasedChecksum
	return m
}

// IsErased reports whether m is the snapshot pointer of an erased replica. Such a pointer has no snapshot file and no state.
func (m SnapshotMeta) IsErased() bool { return m.Size == 0 && m.Checksum == erasedChecksum }

// Erased reports whether this replica was erased, and has not installed a snapshot since.
func (n *Node) Erased() bool { return n.snapshot.IsErased() }
