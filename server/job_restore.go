package server

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// restoreJob restores the state machine from a snapshot when a replica starts or after it has fetched a snapshot. If
// the latest snapshot is damaged at startup, the job falls back to an older snapshot or to the empty state, provided
// that the log still contains all entries from that point on.
type restoreJob struct {
	outcome
	a      *apply.Applier
	stored apply.Stored // only Snapshot is set unless start is true
	start  bool

	recovery apply.Recovery
	at       raft.Index // the last entry that the restored state includes
	due      int64
	hasDue   bool
}

// Lane implements job.
func (j *restoreJob) Lane() laneID { return laneApply }

// Step implements job.
func (j *restoreJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("find the next timer after entry %d", j.at) }, &j.err)
	if j.start {
		j.recovery, j.err = j.a.Start(j.stored)
	} else {
		j.err = j.a.Restore(j.stored.Snapshot)
	}
	if j.err == nil && j.recovery.Lost == nil {
		j.at = j.a.Applied()
		j.due, j.hasDue = j.a.NextDue()
	}
	return done
}

// Drop implements job.
func (j *restoreJob) Drop(why error) { j.err = why }

// restore brings the machine to a snapshot that was installed and whose pointer is durable now.
func (r *replica) restore(meta raft.SnapshotMeta) {
	r.add(&restoreJob{a: r.apply, stored: apply.Stored{Snapshot: meta}})
}

func (r *replica) finishRestore(now time.Duration, j *restoreJob) {
	switch {
	case errors.Is(j.err, apply.ErrSnapshotUnusable) && !j.start && j.stored.Snapshot.Index < r.restoring.Index:
		return // so long did it wait that newer snapshots took its file's place; the newest one's restore follows
	case j.err != nil:
		r.fail(j.err)
		return
	case j.recovery.Lost != nil && r.alone():
		r.fail(fmt.Errorf("%w: %w; this server is the group's only voter, so it cannot fetch a snapshot from a leader: restore the snapshot file from a copy", persistentlog.ErrDamaged, j.recovery.Lost))
		return
	case j.recovery.Lost != nil:
		r.lost = j.recovery.Lost
		r.event(Event{Kind: EventTrouble, Err: j.recovery.Lost})
		r.node.NeedSnapshot(now, true)
		return
	}
	if j.recovery.Damaged != nil {
		r.event(Event{Kind: EventTrouble, Err: fmt.Errorf("a snapshot is damaged, so the older one at entry %d was restored: %w", j.at, j.recovery.Damaged)})
		r.snapshot.wanted = true // a sound one, as soon as the log is applied
	}
	if r.lost != nil {
		r.lost = nil
		r.node.NeedSnapshot(now, false)
	}
	if !j.start {
		r.event(Event{Kind: EventInstalled, Index: j.at})
		if j.stored.Snapshot.Same(r.restoring) {
			r.restoring = raft.SnapshotMeta{}
		}
	}
	r.restored = true
	r.next, r.applied = max(r.next, j.at+1), max(r.applied, j.at)
	r.dropCovered()
	r.node.Applied(now, r.applied, j.due, j.hasDue)
}

// dropCovered answers those who wait for entries that no apply job will bring any more, because a snapshot covers them.
// Whether the entries in it are theirs nobody here can say.
func (r *replica) dropCovered() {
	k := r.waitersHead
	for ; k < len(r.waiters) && r.waiters[k].Index < r.next; k++ {
		r.answer(r.waiters[k].Done, nil, ErrUnknown)
		r.waiters[k].Done = nil
	}
	r.waitersHead = k
}

// alone reports whether this server is the only voter.
func (r *replica) alone() bool {
	only := r.membership.Voters
	return len(only) == 1 && !r.membership.Joint() && only[0].ID == r.shared.identity.Server && only[0].Store == r.shared.identity.Store
}
