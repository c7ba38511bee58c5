package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// FillJob reads entries from the log when a lagging follower needs them and they are no longer in memory. It may run
// concurrently with any other job.
type FillJob struct {
	jobResult
	log            persistentlog.PersistentLog
	group          raft.GroupID
	fill           raft.Fill
	delayedMessage *raft.Message // an append that was ready to send but whose entries were no longer cached, or nil
	blocks         []raft.Block
	result         raft.FillResult
}

// Lane implements Job.
func (j *FillJob) Lane() Lane { return LaneFill }

// Step implements Job.
func (j *FillJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("read entries from %d", j.fill.First) }, &j.err)
	if j.result == raft.FillRead {
		return done // startFillJob has already found the entries in the cache
	}
	j.result = raft.FillDropped
	blocks, err := j.log.Blocks(j.group, j.fill.First, j.fill.Next, j.fill.MaxBytes)
	switch {
	case err == nil:
		j.blocks, j.result = j.trimToMessage(blocks), raft.FillRead
	case errors.Is(err, persistentlog.ErrCompacted):
		j.result = raft.FillCompacted
	case errors.Is(err, persistentlog.ErrUnavailable):
	default:
		j.err = fmt.Errorf("cannot read entries from %d: %w", j.fill.First, err)
	}
	return done
}

// trimToMessage drops the blocks that do not fit into one message. A log returns blocks until it has passed the
// requested size, which can be nearly twice as much. The peer would refuse such a frame on every attempt.
func (j *FillJob) trimToMessage(blocks []raft.Block) []raft.Block {
	bytes := 0
	for i := range blocks {
		if bytes += blocks[i].Size(); i > 0 && bytes > j.fill.MaxBytes {
			clear(blocks[i:])
			return blocks[:i]
		}
	}
	return blocks
}

// Drop implements Job.
func (j *FillJob) Drop(error) { j.blocks, j.result = nil, raft.FillDropped }

// extent returns the index after the job's blocks, and their total size.
func (j *FillJob) extent() (next raft.Index, bytes int) {
	for _, b := range j.blocks {
		next, bytes = b.Next(), bytes+b.Size()
	}
	return next, bytes
}

func (r *Replica) startFillJob(f raft.Fill) {
	j := &FillJob{log: r.shared.options.Log, group: r.group.ID, fill: f}
	// Try the cache first. It may contain the start of the range after all, and unsaved entries exist only there.
	if cached := r.tail.From(f.First); cached != nil {
		bytes, next := 0, f.First
		for k := 0; k < len(cached) && next < f.Next; k++ {
			// The first block is always taken, because a block above MaxBytes must reach the follower too.
			if bytes > 0 && bytes+cached[k].Block.Size() > f.MaxBytes {
				break
			}
			bytes += cached[k].Block.Size()
			next = min(f.Next, cached[k].Block.Next())
		}
		if blocks, ok := r.tail.Slice(nil, f.First, next); ok {
			j.blocks, j.result = blocks, raft.FillRead
		}
	}
	r.addJob(j)
}

func (j *FillJob) finish(r *Replica, now time.Duration) {
	if r.stopErr != nil {
		return
	}
	if j.err != nil {
		r.emitEvent(Event{Kind: EventProblem, Server: j.fill.To, Err: j.err})
		r.failIfDamaged(j.err)
		if r.stopErr != nil {
			return
		}
		j.result = raft.FillDropped
	}
	if j.delayedMessage == nil {
		r.oversized.checkFill(now, j)
	}
	next, bytes := j.extent()
	if j.delayedMessage == nil {
		m, send := r.node.Filled(now, j.fill.To, j.fill.ToStore, j.fill.Seq, j.result, next, bytes)
		if send {
			m.Blocks = j.blocks
			r.work.Sends = append(r.work.Sends, m)
		}
		return
	}
	// If this server still leads in the same term, sending the message late is no different from a network delay.
	if j.result == raft.FillRead && r.role == raft.RoleLeader && r.term == j.delayedMessage.Term {
		m := *j.delayedMessage
		m.Next, m.Blocks = next, j.blocks
		r.work.Sends = append(r.work.Sends, m)
		return
	}
	r.node.Unreachable(now, j.fill.To, j.fill.ToStore)
}
