package server

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// restoreJob restores the state machine from a snapshot when a replica starts or after it has fetched a snapshot. If
// the latest snapshot is damaged at startup, the job falls back to an older snapshot or to the empty state, provided
// that the log still contains all entries from that point on.
type restoreJob struct {
	outcome
	a         *applier
	log       persistentlog.PersistentLog
	snapshots persistentlog.Snapshots
	birth     *raft.Birth
	pointer   raft.SnapshotMeta // zero: there is none
	first     raft.Index        // at the start: the log's first entry
	next      raft.Index        // at the start: the log's end
	start     bool
	tried     bool // a durable machine was found with the state of a trial

	at      raft.Index // where the machine stands now
	lost    error      // the state cannot be had from this server; only the leader's snapshot helps
	damaged error      // the pointer's snapshot is damaged; an older one served
	due     int64
	hasDue  bool
}

// Lane implements job.
func (j *restoreJob) Lane() laneID { return laneApply }

// Step implements job.
func (j *restoreJob) Step() (done bool) {
	done = true
	j.a.gate.Lock()
	defer j.a.gate.Unlock()
	defer func() {
		if j.err != nil && !errors.Is(j.err, errBeforeMachine) {
			j.a.broken = j.err // nobody sees the half of a state: not who stands behind this in the lane, nor who waits at the gate
		}
	}()
	defer guard(func() string { return fmt.Sprintf("restore at %d", j.pointer.Index) }, &j.err)
	if j.start {
		j.err = j.fromStart()
	} else {
		j.err = j.from(j.pointer)
	}
	if j.err == nil && j.lost == nil {
		j.at = j.a.index
		j.due, j.hasDue = j.a.nextDue()
	}
	return done
}

// Drop implements job.
func (j *restoreJob) Drop(why error) { j.err = why }

func (j *restoreJob) fromStart() error {
	var kept *keptMachine
	if j.a.durable != nil {
		var err error
		if kept, err = j.loadMachine(); err != nil {
			return err
		}
		if kept != nil && kept.index >= j.pointer.Index {
			j.fromMachine(kept)
			return nil
		}
	}
	if j.pointer.IsZero() {
		if j.tried {
			return errors.New("the state machine still contains data from the trial restore of a backup, and this server has no snapshot from which to recover the previous state; you must empty the state machine's storage")
		}
		j.a.begin(j.birth)
		if j.first > 1 {
			return fmt.Errorf("%w: the log begins at index %d, but there is no snapshot of the earlier entries", persistentlog.ErrDamaged, j.first)
		}
		return nil
	}
	err := j.from(j.pointer)
	if err == nil || !errors.Is(err, errBeforeMachine) {
		return err
	}
	j.damaged = err
	return j.fallBack(kept)
}

// fallBack looks for another place from which the log goes on without a gap: where a durable machine was found, an older
// snapshot, the very beginning.
func (j *restoreJob) fallBack(kept *keptMachine) error {
	if kept != nil && kept.index+1 >= j.first && (kept.upload.ID == 0 || kept.upload.ID >= uint64(j.first)) {
		j.fromMachine(kept)
		return nil
	}
	older, listErr := j.snapshots.List(j.a.group)
	for _, meta := range older {
		if meta.Index >= j.pointer.Index || meta.Index+1 < j.first {
			continue
		}
		if err := j.from(meta); err == nil || !errors.Is(err, errBeforeMachine) {
			return err
		}
	}
	if j.first == 1 && kept == nil && !j.tried { // a durable machine is new
		j.a.begin(j.birth)
		return nil
	}
	j.lost = errors.Join(fmt.Errorf("snapshot at %d cannot be read, and the state cannot be rebuilt from a log that begins at index %d", j.pointer.Index, j.first), j.damaged, listErr)
	return nil
}

// errBeforeMachine marks a failure that came before the state machine was touched, so that another snapshot may be tried.
var errBeforeMachine = errors.New("snapshot cannot be used")

// from restores the machine from one snapshot. The file is read and checked as a whole first, because a machine that was
// given half of a damaged one could not be used again.
func (j *restoreJob) from(meta raft.SnapshotMeta) error {
	if err := verifySnapshot(j.snapshots, meta); err != nil {
		return fmt.Errorf("%w: index %d: %w", errBeforeMachine, meta.Index, err)
	}
	file, err := j.snapshots.Open(meta, 0)
	if err != nil {
		return fmt.Errorf("%w: index %d: %w", errBeforeMachine, meta.Index, err)
	}
	defer func() { _ = file.Close() }() // read only: a failure to close loses nothing
	return j.fromStream(file, meta)
}

// fromStream restores the machine from a snapshot stream.
func (j *restoreJob) fromStream(file io.Reader, meta raft.SnapshotMeta) error {
	r := bufio.NewReaderSize(file, snapshotBufferBytes)
	at, images, err := readStateRecords(r)
	if err != nil {
		return fmt.Errorf("%w: index %d: %w", errBeforeMachine, meta.Index, err)
	}
	if at.Index != uint64(meta.Index) || at.Term != uint64(meta.Term) {
		return fmt.Errorf("%w: its metadata specifies index %d, term %d, but its first record has index %d, term %d", errBeforeMachine, meta.Index, meta.Term, at.Index, at.Term)
	}
	a := j.a
	if a.durable != nil {
		err = a.durable.RestoreDurable(r, uint64(meta.Index), recordsOf(at, images))
	} else {
		err = a.machine.Restore(r)
	}
	if err != nil {
		return fmt.Errorf("cannot restore at %d: %w", meta.Index, err)
	}
	a.setUpload(wire.Upload{})
	a.gap = false
	a.sessions.limits = limitsWithDefaults(meta.Limits)
	a.sessions.restore(images)
	a.index, a.term, a.time, a.chain = meta.Index, meta.Term, meta.Time, meta.Chain
	a.membership = raft.MembershipAt{Index: meta.MembershipIndex, Membership: meta.Membership}
	a.came()
	return nil
}

// keptMachine is what a durable machine was found with.
type keptMachine struct {
	index      raft.Index
	at         wire.Applied
	membership raft.Membership
	sessions   []sessionImage
	upload     wire.Upload
}

// loadMachine asks a durable machine where it stands: nil where it is new.
func (j *restoreJob) loadMachine() (*keptMachine, error) {
	index, records, err := j.a.durable.Load()
	if err != nil {
		return nil, fmt.Errorf("cannot load the state machine: %w", err)
	}
	records, upload, tried, err := takeUploadRecords(records)
	if j.tried = tried; tried || err != nil {
		return nil, err
	}
	at, images, err := readRecords(records)
	switch end := max(j.next, j.pointer.Index+1); {
	case err != nil:
		return nil, fmt.Errorf("cannot load the state machine: %w", err)
	case at.Index != index:
		return nil, fmt.Errorf("the state machine is at entry %d, but the records that it stores for the server are at entry %d: state and records were not saved in one transaction", index, at.Index)
	case raft.Index(index) >= end:
		return nil, fmt.Errorf("the state machine is at entry %d, but the log ends at %d: the state machine's storage belongs to a different log, or the log was replaced with an older copy", index, end-1)
	case index == 0:
		return nil, nil
	}
	if err := j.follows(raft.Index(index), at); err != nil {
		return nil, err
	}
	m, err := wire.DecodeMembership(at.Membership)
	if err != nil {
		return nil, fmt.Errorf("cannot load the state machine: %w", err)
	}
	return &keptMachine{index: raft.Index(index), at: at, membership: m, sessions: images, upload: upload}, nil
}

// follows looks whether a durable machine has come to where it is by this very log: an older copy of the log may be long enough and
// hold other entries at its end, which were replaced after it was made.
func (j *restoreJob) follows(index raft.Index, at wire.Applied) error {
	term, chain := j.pointer.Term, j.pointer.Chain
	switch {
	case index >= j.first && index < j.next:
		blocks, err := j.log.Blocks(j.a.group, index, index+1, 1)
		if errors.Is(err, persistentlog.ErrCompacted) {
			return nil // so long did this take that a snapshot was installed, from which the machine is restored next
		}
		if err != nil {
			return fmt.Errorf("cannot compare the state machine with the log: %w", err)
		}
		term, chain = blocks[0].Term(), blocks[0].ChainAfter()
	case index != j.pointer.Index:
		return nil // it lags behind the log's beginning, or what it had was compacted
	}
	if uint64(term) != at.Term || chain != at.Chain {
		return fmt.Errorf("the state machine is at index %d with chain hash %016x and term %d, but that log entry has chain hash %016x and term %d: "+
			"the state machine's storage belongs to a different log, or the log was replaced with an older copy", index, at.Chain, at.Term, chain, term)
	}
	return nil
}

// fromMachine takes a durable machine at its word.
func (j *restoreJob) fromMachine(kept *keptMachine) {
	a := j.a
	a.begin(j.birth)
	if !j.pointer.IsZero() {
		a.sessions.limits = limitsWithDefaults(j.pointer.Limits)
	}
	a.sessions.restore(kept.sessions)
	a.setUpload(kept.upload)
	a.index, a.term, a.time, a.chain = kept.index, raft.Term(kept.at.Term), kept.at.Time, kept.at.Chain
	a.membership = raft.MembershipAt{Index: raft.Index(kept.at.MembershipIndex), Membership: kept.membership}
	a.came()
}

// restore brings the machine to a snapshot that was installed and whose pointer is durable now.
func (r *replica) restore(meta raft.SnapshotMeta) {
	r.add(&restoreJob{
		a: r.apply, log: r.shared.options.Log, snapshots: r.shared.options.Snapshots, birth: r.birth, pointer: meta,
	})
}

func (r *replica) finishRestore(now time.Duration, j *restoreJob) {
	switch {
	case errors.Is(j.err, errBeforeMachine) && !j.start && j.pointer.Index < r.restoring.Index:
		return // so long did it wait that newer snapshots took its file's place; the newest one's restore follows
	case j.err != nil:
		r.fail(j.err)
		return
	case j.lost != nil && r.alone():
		r.fail(fmt.Errorf("%w: %w; this server is the group's only voter, so it cannot fetch a snapshot from a leader: restore the snapshot file from a copy", persistentlog.ErrDamaged, j.lost))
		return
	case j.lost != nil:
		r.lost = j.lost
		r.event(Event{Kind: EventTrouble, Err: j.lost})
		r.node.NeedSnapshot(now, true)
		return
	}
	if j.damaged != nil {
		r.event(Event{Kind: EventTrouble, Err: fmt.Errorf("a snapshot is damaged, so the older one at entry %d was restored: %w", j.at, j.damaged)})
		r.snapshot.wanted = true // a sound one, as soon as the log is applied
	}
	if r.lost != nil {
		r.lost = nil
		r.node.NeedSnapshot(now, false)
	}
	if !j.start {
		r.event(Event{Kind: EventInstalled, Index: j.at})
		if j.pointer.Same(r.restoring) {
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
	for ; k < len(r.waiters) && r.waiters[k].index < r.next; k++ {
		r.answer(r.waiters[k].done, nil, ErrUnknown)
		r.waiters[k].done = nil
	}
	r.waitersHead = k
}

// alone reports whether this server is the only voter.
func (r *replica) alone() bool {
	only := r.membership.Voters
	return len(only) == 1 && !r.membership.Joint() && only[0].ID == r.shared.identity.Server && only[0].Store == r.shared.identity.Store
}
