package replica

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// SaveJob persists an update to a replica's log and Raft state. A replica's SaveJobs must run in order. To batch
// several jobs, pass the Update of each to a single PersistentLog.Save call, then call Finish on each job with the
// error that Save returned.
type SaveJob struct {
	jobResult
	log      persistentlog.PersistentLog
	update   persistentlog.Update
	seq      raft.SaveSeq
	bytes    int
	queuedAt time.Duration // when the job was passed to the log writer
}

func newSaveJob(log persistentlog.PersistentLog, group raft.GroupID, s *raft.Save, blocks []raft.Block) *SaveJob {
	j := &SaveJob{log: log, seq: s.Seq}
	j.update = persistentlog.Update{
		Group: group, Hard: s.Hard, Birth: s.Birth, Blocks: blocks, Snapshot: s.Snapshot, Installed: s.Installed,
		Commit: s.Commit,
	}
	for i := range blocks {
		j.bytes += blocks[i].Size()
	}
	return j
}

// TakePart removes from the update as much as fits into one call to Save, and reports whether that was the last part. A
// follower that received many entries at once thus saves them as if they had arrived in smaller messages.
//
// The first part carries the hard state, the bootstrap record and an installed snapshot, because the blocks depend on
// them. The last part carries the commit index and a locally taken snapshot, because they may refer to any block. The
// job finishes only after the last part.
func (j *SaveJob) TakePart() (u persistentlog.Update, bytes int, last bool) {
	u, bytes = j.update, j.bytes
	if bytes <= persistentlog.SaveBytesMax {
		return u, bytes, true
	}
	n := 0
	for bytes = 0; n == 0 || bytes+u.Blocks[n].Size() <= persistentlog.SaveBytesMax; n++ {
		bytes += u.Blocks[n].Size()
		if n+1 == len(u.Blocks) {
			return u, bytes, true
		}
	}
	rest := persistentlog.Update{Group: u.Group, Blocks: u.Blocks[n:], Commit: u.Commit}
	u.Blocks, u.Commit = u.Blocks[:n:n], 0
	if !u.Installed {
		rest.Snapshot, u.Snapshot = u.Snapshot, nil
	}
	j.update = rest
	j.bytes -= bytes
	return u, bytes, false
}

// Lane implements Job.
func (j *SaveJob) Lane() Lane { return LaneSave }

// Update returns the change to save.
func (j *SaveJob) Update() persistentlog.Update { return j.update }

// Bytes returns the size of the log entries to save.
func (j *SaveJob) Bytes() int { return j.bytes }

// Finish records the result of the PersistentLog.Save call that included this job's update.
func (j *SaveJob) Finish(err error) {
	if err != nil {
		err = fmt.Errorf("save: %w", err)
	}
	j.err = err
}

// SetErr is like Finish, for an error that already says what has failed.
func (j *SaveJob) SetErr(err error) { j.err = err }

// Step implements Job.
func (j *SaveJob) Step() bool {
	defer panics.Recover(func() string { return "save" }, &j.err)
	j.Finish(j.log.Save([]persistentlog.Update{j.update}))
	return true
}

// Drop implements Job. The update is not persisted, so the messages and responses that depend on it are never sent.
func (j *SaveJob) Drop(why error) { j.err = why }

func (j *SaveJob) finish(r *Replica, now time.Duration) {
	if r.stopErr == nil {
		r.saves.finishJob(now, j)
	}
}

// saveQueue tracks the pending saves, and what each one makes durable.
type saveQueue struct {
	basePart
	done      raft.SaveSeq
	pending   []pendingSave
	heldSends []raft.Send // messages that wait for a save, in the order of the saves
}

type pendingSave struct {
	seq      raft.SaveSeq
	next     raft.Index // after this save, the log is durable below this index; zero if it adds no entries
	snapshot *raft.SnapshotMeta
	restore  bool
	// commitEnd is the end of the entries that were committed before the term of this save began; zero if it has no new term.
	commitEnd raft.Index
}

// lastIssued returns the number of the latest save, whether or not it is done.
func (q *saveQueue) lastIssued() raft.SaveSeq {
	if len(q.pending) == 0 {
		return q.done
	}
	return q.pending[len(q.pending)-1].seq
}

// savedTermsCommitEnd returns the end of the entries that were committed in a term which this server has saved.
func (q *saveQueue) savedTermsCommitEnd() raft.Index {
	for _, p := range q.pending {
		if p.commitEnd != 0 {
			return p.commitEnd
		}
	}
	return q.r.commit + 1
}

func (q *saveQueue) truncateFrom(from raft.Index) {
	for k := range q.pending {
		q.pending[k].next = min(q.pending[k].next, from)
	}
}

// startJob fills in the Node's blank blocks, appends all blocks to the tail, and starts a job that saves them.
func (q *saveQueue) startJob(a *raft.Actions) {
	r := q.r
	s := &a.Save
	p := pendingSave{seq: s.Seq, snapshot: s.Snapshot, restore: !a.Restore.IsZero() && s.Snapshot != nil}
	if a.Term != r.term {
		p.commitEnd = r.commit + 1
	}
	if s.Birth != nil {
		r.bootstrap = s.Birth
	}
	if s.Installed {
		q.truncateFrom(0)
		r.tail.Reset(raft.Mark{Term: s.Snapshot.Term, Index: s.Snapshot.Index}, s.Snapshot.Chain)
		r.tail.SavedEnd = 0
		r.installedIndex = s.Snapshot.Index
		r.retention.noteShorterLog(s.Snapshot.Index)
		p.next = s.Snapshot.Index + 1
	}
	if p.restore {
		r.restoring = a.Restore
	}
	blocks := make([]raft.Block, len(s.Blocks))
	for i, b := range s.Blocks {
		if b.First() < r.tail.Next {
			q.truncateFrom(b.First())
		}
		if b.IsBlank() {
			var err error
			if b, err = r.proposals.fillBlankBlock(b, a.Membership); err != nil {
				r.fail(err)
				return
			}
		}
		if !r.tail.Append(b) {
			r.fail(fmt.Errorf("entries starting at index %d do not follow the local log (next index %d): the logs have diverged although index and term match", b.First(), r.tail.Next))
			return
		}
		r.retention.noteBlock(b)
		r.oversized.noteBlock(b)
		r.rollbacks.noteBlock(b)
		r.witness.noteBlock(b)
		r.seals.noteBlock(b)
		blocks[i], p.next = b, b.Next()
	}
	r.proposals.forgetBuiltBlocks()
	q.pending = append(q.pending, p)
	j := newSaveJob(r.shared.options.Log, r.group.ID, s, blocks)
	j.queuedAt = r.now
	r.addJob(j)
}

func (q *saveQueue) finishJob(now time.Duration, j *SaveJob) {
	r := q.r
	if j.err != nil {
		r.failStore(j.err)
		return
	}
	r.batching.recordSave(now - j.queuedAt)
	q.done = j.seq
	k := 0
	for ; k < len(q.pending) && q.pending[k].seq <= j.seq; k++ {
		p := q.pending[k]
		r.tail.SavedEnd = max(r.tail.SavedEnd, min(p.next, r.tail.Next))
		if p.snapshot != nil && !r.snapshots.finishOnDemand(now, *p.snapshot, p.restore) {
			r.snapshots.finishSnapshot(now, *p.snapshot, p.restore)
		}
		if p.restore {
			r.startRestoreJob(*p.snapshot)
		}
	}
	q.pending = append(q.pending[:0], q.pending[k:]...)
	r.node.Saved(now, j.seq)
	if table := r.shared.links; table != nil {
		table.SetDiskTimeout(r.timeoutMax())
	}
	q.releaseHeldSends()
}

func (q *saveQueue) releaseMemory() {
	ReleaseBuffer(&q.pending)
	ReleaseBuffer(&q.heldSends)
}

func (q *saveQueue) stop(error) { q.heldSends = nil }

// SavedCommit returns the last index up to which Options.Log holds only committed entries. Code outside the replica's
// turns must not read the log beyond it.
//
// The commit index is not such a bound. A follower executes committed entries from memory before it has saved them.
// Until that save ends, a former leader's log still holds its discarded entries at the same indexes. They continue the
// chain hash correctly, so no later check can detect them.
func (r *Replica) SavedCommit() raft.Index {
	return min(r.commit, max(r.tail.SavedEnd, 1)-1)
}
