package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// oversizedEntries tracks blocks that exceed this server's BlockBytesMax. A log has such blocks if it was written under
// higher limits, for example before a restore from a backup. Peers only guarantee to accept blocks up to BlockBytesMax,
// so without special handling the leader could send such a block again forever.
type oversizedEntries struct {
	basePart
	next    raft.Index                      // the index after the latest oversized block that was appended
	stalled map[raft.ServerID]oversizedSend // the attempts to send an oversized block, by follower
}

// oversizedSend counts the attempts to send one oversized block to one follower.
type oversizedSend struct {
	last     raft.Index // the last entry of the block
	attempts int
}

// oversizedAttemptsMax is how many times the leader sends an oversized block before it assumes that the follower refuses it.
const oversizedAttemptsMax = 3

// cacheStart returns the first entry that may be sent directly from the in-memory tail of the log. Oversized blocks go
// through a FillJob instead, so that oversizedEntries.checkFill sees them.
func (o *oversizedEntries) cacheStart() raft.Index {
	return max(o.r.tail.First(), min(o.next, o.r.tail.Next))
}

// noteBlock records an appended block if it is oversized.
func (o *oversizedEntries) noteBlock(b raft.Block) {
	if b.Size() > o.r.shared.options.BlockBytesMax {
		o.next = b.Next()
	}
}

// checkFill handles a FillJob that has read an oversized block which the follower has repeatedly failed to accept. If a
// snapshot covers the block, the follower gets that snapshot, which travels in small chunks. Otherwise the leader
// reports the limit and takes a snapshot. An uncommitted block cannot be in a snapshot, so the problem then remains
// until an operator raises the limit.
func (o *oversizedEntries) checkFill(now time.Duration, j *FillJob) {
	r := o.r
	limit := r.shared.options.BlockBytesMax
	isOversized := j.result == raft.FillRead && len(j.blocks) > 0 && j.blocks[0].Size() > limit
	if !isOversized || r.role != raft.RoleLeader {
		return
	}
	peer, last := j.fill.To, j.blocks[0].Next()-1
	send := o.stalled[peer]
	if send.last != last {
		send = oversizedSend{last: last}
	}
	send.attempts++
	if o.stalled == nil {
		o.stalled = make(map[raft.ServerID]oversizedSend)
	}
	o.stalled[peer] = send
	if send.attempts <= oversizedAttemptsMax {
		return
	}
	err := fmt.Errorf("server %d does not accept entry %d of group %d: its block of %d bytes was written under higher limits and "+
		"exceeds sizes.block_bytes_max (%d); the leader sends a snapshot instead once the entry is committed; if this problem "+
		"remains, raise sizes.block_bytes_max and sizes.frame_bytes_max on all servers", peer, last, r.group.ID, j.blocks[0].Size(), limit)
	if r.setProblem(o.problemName(peer), err) {
		r.emitEvent(Event{Kind: EventProblem, Server: peer, Index: last, Err: err})
	}
	if r.snapshots.newestIndex >= last {
		j.blocks, j.result = nil, raft.FillCompacted
	} else if r.applied >= last {
		r.snapshots.requestForFollower(now)
	}
}

// clearProblems withdraws the problems of followers that are past their oversized block or are no longer followers of
// this server.
func (o *oversizedEntries) clearProblems() {
	r := o.r
	if len(o.stalled) == 0 {
		return
	}
	followers := r.node.Status().Progress
	for peer, send := range o.stalled {
		behind := slices.ContainsFunc(followers, func(p raft.ProgressStatus) bool { return p.ID == peer && p.Match < send.last })
		if !behind || r.role != raft.RoleLeader || r.stopErr != nil {
			delete(o.stalled, peer)
			r.setProblem(o.problemName(peer), nil)
		}
	}
}

func (o *oversizedEntries) turn(time.Duration) { o.clearProblems() }

func (o *oversizedEntries) stop(error) { o.clearProblems() }

func (o *oversizedEntries) problemName(peer raft.ServerID) string {
	return fmt.Sprintf("oversized entry of group %d for server %d", o.r.group.ID, peer)
}
