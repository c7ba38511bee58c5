package replica

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/lineage"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	// lineageWriteTimeouts is the number of election timeouts for which new marks are not written after a write.
	lineageWriteTimeouts = 5
	// Between two writes of any groups, a server pauses for lineageWriteGap, or for lineageWritePause times the duration of a write.
	lineageWriteGap   = 500 * time.Millisecond
	lineageWritePause = 20
)

// lineageNotice is a leader's raft.Lineage.
type lineageNotice struct {
	Term    raft.Term       `msgpack:"term"`
	Lineage lineage.Encoded `msgpack:"lineage"`
}

// lineageWrites paces the writes of all groups of a server, so that they do not delay the syncs of the log.
type lineageWrites struct {
	freeAt atomic.Int64
	took   atomic.Int64 // the duration of the latest write
}

// reserve returns the time in freeAt, or now if that is later, and moves freeAt to a gap after it.
func (w *lineageWrites) reserve(now time.Duration) time.Duration {
	gap := max(lineageWriteGap, lineageWritePause*time.Duration(w.took.Load()))
	for {
		free := w.freeAt.Load()
		if at := max(now, time.Duration(free)); w.freeAt.CompareAndSwap(free, int64(at+gap)) {
			return at
		}
	}
}

// lineageKeeper spreads and stores what the Node needs to recognize an old copy of a store, and reports the copies that the
// Node finds (design/consensus.md#old-copies). Nothing waits for it.
type lineageKeeper struct {
	basePart
	seen     uint64           // Node.LineageChanges at the last turn
	origin   raft.Origin      // the newest origin at the last turn
	reported []raft.StoreMark // the old copies that have a problem in the status
	tellAt   time.Duration    // when they are next notified

	sentAt    time.Duration // when this leader last sent a notice
	advanceAt time.Duration // when it may send the next
	isLate    bool          // it has had a turn since the last advance

	isUnsaved bool
	writing   bool
	hasFailed bool          // the latest write has failed
	restUntil time.Duration // until when no write is reserved
	writeAt   time.Duration // the reserved time of the next write, or raft.Never
}

func (k *lineageKeeper) owner() lineage.Owner {
	history, _ := k.r.identity.ownHistory()
	return lineage.Owner{Store: k.r.shared.identity.Store, History: history}
}

func (k *lineageKeeper) load(*raft.State) error {
	r := k.r
	k.writeAt = raft.Never
	stored, err := lineage.Read(r.shared.records(), r.group.ID, k.owner())
	if err != nil {
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("this server recognizes no old copy of a store until it has had a leader: %w", err)})
	}
	r.node.SetLineage(stored)
	k.report(r.node.Lineage().Marks)
	return nil
}

func (k *lineageKeeper) turn(now time.Duration) {
	r := k.r
	if r.role == raft.RoleLeader {
		k.spread(now)
	}
	if changes := r.node.LineageChanges(); changes != k.seen {
		k.seen, k.isUnsaved = changes, r.shared.records() != nil
		known := r.node.Lineage()
		if k.report(known.Marks) {
			k.restUntil = 0
		}
		// A copy without the origin of its last term may seem to have entries of its own.
		if n := len(known.Origins); n > 0 && known.Origins[n-1] != k.origin {
			k.origin, k.restUntil = known.Origins[n-1], 0
		}
	}
	if len(k.reported) > 0 && r.leader == 0 && now >= k.tellAt {
		k.tellOldCopies(now)
	}
	if k.awaitsReservation() && now >= k.restUntil {
		k.writeAt = r.shared.lineageWrites.reserve(now)
	}
	if now >= k.writeAt {
		k.write(now)
	}
}

// spread sends a leader's changes to the members. While the group is awake, it also repeats the notice, which may have been lost.
func (k *lineageKeeper) spread(now time.Duration) {
	r := k.r
	k.isLate = now < k.advanceAt
	if k.isLate {
		return
	}
	before := r.node.LineageChanges()
	r.node.AdvanceLineage()
	isRepeatDue := k.sentAt != 0 && now >= k.sentAt+r.memberTimeout() && !r.node.Quiet()
	if r.node.LineageChanges() == before && !isRepeatDue {
		return
	}
	k.sentAt, k.advanceAt = now, now+r.timeoutMax()
	notice := lineageNotice{Term: r.term, Lineage: lineage.Encode(r.node.Lineage())}
	for _, member := range r.membership.Members() {
		if !r.isSelf(member) {
			r.sendNotice(member, topicLineage, notice)
		}
	}
}

func (k *lineageKeeper) receive(m *raft.Message, body []byte) error {
	var notice lineageNotice
	if err := wire.DecodeClientValue(body, &notice); err != nil {
		return err
	}
	if !k.r.comparison.pending { // The comparison may need this replica's own origins.
		k.r.node.LearnLineage(m, notice.Term, notice.Lineage.Decode())
	}
	return nil
}

// tellOldCopies lets each copy report and record the finding, without which an operator cannot accept it.
func (k *lineageKeeper) tellOldCopies(now time.Duration) {
	k.tellAt = now + k.r.timeoutMax()
	for _, m := range k.reported {
		if to := (raft.Member{ID: m.ID, Store: m.Store}); !k.r.isSelf(to) {
			k.r.sendNotice(to, topicOldCopy, nil)
		}
	}
}

func (k *lineageKeeper) record() lineage.Record {
	return lineage.Record{Owner: k.owner(), Lineage: lineage.Encode(k.r.node.Lineage())}
}

func (k *lineageKeeper) awaitsReservation() bool {
	return k.isUnsaved && !k.writing && k.writeAt == raft.Never
}

func (k *lineageKeeper) write(startedAt time.Duration) {
	r := k.r
	k.writeAt, k.restUntil = raft.Never, startedAt+lineageWriteTimeouts*r.timeoutMax()
	if r.shared.Problems.IsStopping() || r.node.Status().Full { // The last snapshots need the time, and the log needs the space.
		return
	}
	k.isUnsaved, k.writing = false, true
	r.addRecordJob(LaneFill, lineage.RecordName, k.record(), func(now time.Duration, err error) {
		r.shared.lineageWrites.took.Store(int64(min(now-startedAt, r.timeoutMax()))) // The process may have been paused.
		if err != nil && !k.hasFailed {
			r.emitEvent(Event{Kind: EventProblem, Err: unsavedLineageError(err)})
		}
		k.writing, k.hasFailed, k.isUnsaved = false, err != nil, k.isUnsaved || err != nil
	})
}

func unsavedLineageError(err error) error {
	return fmt.Errorf("after a restart, this server may not recognize an old copy of a store: %w", err)
}

// unsavedAtClose returns the record that a closed replica has not written, unless its disk has failed or is full.
func (k *lineageKeeper) unsavedAtClose() (record lineage.Record, isDue bool) {
	isHealthy := errors.Is(k.r.stopErr, wire.ErrClosed) && !k.r.node.Status().Full
	return k.record(), k.isUnsaved && isHealthy
}

// report makes the status list exactly the old copies among marks. It returns true if one of them is new.
func (k *lineageKeeper) report(marks []raft.StoreMark) (isNew bool) {
	r := k.r
	old := slices.DeleteFunc(marks, func(m raft.StoreMark) bool { return !m.Old })
	for _, was := range k.reported {
		if !slices.ContainsFunc(old, func(m raft.StoreMark) bool { return m.Store == was.Store }) {
			r.setProblem(k.problemName(was), nil)
		}
	}
	k.reported = old
	for _, m := range old {
		problem := fmt.Errorf("server %d runs on an old copy of its data directory, or on another history, so an election in group %d "+
			"cannot rely on its vote; start all other servers; if one is lost for good, stop server %d and accept the loss of writes "+
			"with `oarlock repair --keep-log`", m.ID, r.group.ID, m.ID)
		if r.setProblem(k.problemName(m), problem) {
			isNew = true
			r.emitEvent(Event{Kind: EventProblem, Server: m.ID, Err: problem})
		}
	}
	return isNew
}

func (k *lineageKeeper) problemName(m raft.StoreMark) string {
	return fmt.Sprintf("group %d old copy %s", k.r.group.ID, m.Store)
}

// deadline matters only for a quiet replica, because any other has a turn at each heartbeat or election timeout.
func (k *lineageKeeper) deadline() time.Duration {
	r := k.r
	at := r.quiet.whileQuiet(k.writeAt)
	if k.awaitsReservation() {
		at = r.quiet.whileQuiet(k.restUntil)
	}
	if k.isLate {
		at = min(at, r.quiet.whileQuiet(k.advanceAt))
	}
	return at
}

func (k *lineageKeeper) stop(error) {
	k.isUnsaved = k.isUnsaved || k.writing // The job may be dropped.
	k.report(nil)
}
