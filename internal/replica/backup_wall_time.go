package replica

import (
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Every entry has a cluster time, and within a term cluster time follows the leader's monotonic clock. The leader writes
// its wall time into each no-op and clock entry. Such an entry is an *anchor*: it gives the later entries of its term a
// wall time too. The leader adds an anchor before a proposal whenever the latest one would give a wrong time. Anchors
// are in the log, so no crash, partition or downtime can separate an entry from its time (design/backups.md#anchors).
const (
	// AnchorTolerance is the maximum difference between an entry's wall time, as derived from an anchor, and the
	// leader's clock.
	AnchorTolerance = 50 * time.Millisecond
	// Anchors are repeated, so that a compacted log still has one and a reader finds one nearby. Their distance is a
	// fraction of the retained log, within these limits.
	anchorBytesMin      = 64 << 10
	AnchorBytesMax      = 4 << 20
	anchorBytesFraction = 8
)

// anchorState is a leader's record of the anchors that it has written.
type anchorState struct {
	wall   int64 // the wall time of this turn, in nanoseconds since 1970; 0 if the replica is not given one
	epoch  int64 // the epoch of the latest anchor
	bytes  int64 // the size of the proposals since the latest anchor
	wanted bool  // a new anchor is needed, because a follower that fetches a snapshot will lack the latest
}

// anchorProposal appends an anchor if the proposal that follows needs one.
func (r *Replica) anchorProposal(now time.Duration, bytes int) error {
	a := &r.anchors
	// r.role does not yet show a leader that was elected in this turn. That leader needs no extra anchor, because its no-op
	// entry is one.
	if a.wall != 0 && r.role == raft.RoleLeader {
		epoch := a.wall - r.node.ClusterTime(now)
		distance := min(max(r.group.SnapshotKeepBytes/anchorBytesFraction, anchorBytesMin), AnchorBytesMax)
		if a.wanted || a.bytes >= distance || time.Duration(epoch-a.epoch).Abs() > AnchorTolerance {
			if _, err := r.node.Propose(now, raft.KindNoOp, 1, raft.BlockHeaderSize+entrySize(wire.WallTimeBytes)); err != nil {
				return err
			}
			a.epoch, a.bytes, a.wanted = epoch, 0, false
		}
	}
	a.bytes += int64(bytes)
	return nil
}

// buildAnchor builds a no-op or clock entry.
func (r *Replica) buildAnchor(meta raft.BlockMeta) raft.Block {
	var body []byte
	if a := &r.anchors; a.wall != 0 {
		body = wire.AppendWallTime(nil, a.wall)
		a.epoch = a.wall - meta.Time
	}
	buf := make([]byte, raft.BlockHeaderSize, raft.BlockHeaderSize+entrySize(len(body)))
	return raft.NewBlock(meta, raft.AppendEntry(buf, body))
}
