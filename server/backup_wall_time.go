package server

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
	// anchorTolerance is the maximum difference between an entry's wall time, as derived from an anchor, and the leader's clock.
	anchorTolerance = 50 * time.Millisecond
	// Anchors are repeated, so that a compacted log still has one and a reader finds one nearby. Their distance is a
	// fraction of the retained log, within these limits.
	anchorBytesMin      = 64 << 10
	anchorBytesMax      = 4 << 20
	anchorBytesFraction = 8
)

// anchor relates the cluster time of one term to wall time. The zero value applies to no entry.
type anchor struct {
	term  raft.Term
	epoch int64 // wall time minus cluster time, in nanoseconds
}

// anchorState is a leader's record of the anchors that it has written.
type anchorState struct {
	wall   int64 // the wall time of this turn, in nanoseconds since 1970; 0 if the replica is not given one
	epoch  int64 // the epoch of the latest anchor
	bytes  int64 // the size of the proposals since the latest anchor
	wanted bool  // a new anchor is needed, because a follower that fetches a snapshot will lack the latest
}

// wallTime returns the time for a turn's inputs. The turn's proposals have all arrived and none is acknowledged yet, so
// this time is right for them however long the turn takes.
func (s *Server) wallTime() int64 {
	if s.options.WallClock == nil {
		return 0
	}
	return s.options.WallClock().UnixNano()
}

// anchorProposal appends an anchor if the proposal that follows needs one.
func (r *replica) anchorProposal(now time.Duration, bytes int) error {
	a := &r.anchors
	// r.role does not yet show a leader that was elected in this turn. That leader needs no extra anchor, because its no-op
	// entry is one.
	if a.wall != 0 && r.role == raft.RoleLeader {
		epoch := a.wall - r.node.ClusterTime(now)
		distance := min(max(r.group.SnapshotKeepBytes/anchorBytesFraction, anchorBytesMin), anchorBytesMax)
		if a.wanted || a.bytes >= distance || time.Duration(epoch-a.epoch).Abs() > anchorTolerance {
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
func (r *replica) buildAnchor(meta raft.BlockMeta) raft.Block {
	var body []byte
	if a := &r.anchors; a.wall != 0 {
		body = wire.AppendWallTime(nil, a.wall)
		a.epoch = a.wall - meta.Time
	}
	buf := make([]byte, raft.BlockHeaderSize, raft.BlockHeaderSize+entrySize(len(body)))
	return raft.NewBlock(meta, raft.AppendEntry(buf, body))
}
