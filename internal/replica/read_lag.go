package replica

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A server that is not the leader and is far behind refuses the reads of clients with ErrBehind, because another server
// can answer them sooner. A caller in the server's own process cannot switch servers, so its read is refused only if the
// state machine is stuck (design/server.md#local-reads). The leader keeps all reads waiting: no other server is known to
// be ahead of it.

var errDiskFullBehind = fmt.Errorf("%w: its disk is full, so it receives no new log entries; free up disk space, "+
	"or read from another server", wire.ErrStalled)

var errApplyQueueFull = fmt.Errorf("%w: the entries that wait for its state machine exceed "+
	"sizes.unapplied_bytes_max; read from another server", wire.ErrBehind)

var errMachineStuck = fmt.Errorf("%w: its state machine has stopped making progress; read from another server", wire.ErrStalled)

var errMachineHung = fmt.Errorf("%w: the state machine is unresponsive", wire.ErrBehind)

// lagWatch tracks whether the state machine is too far behind to serve reads.
type lagWatch struct {
	basePart
	readRefusals
	restoring      bool          // a snapshot restore was pending in the last turn
	restoringSince time.Duration // when a turn first saw that restore

	leaderExecuted raft.Index    // the leader's last executed entry; zero if its heartbeats do not report it
	catchUpTo      raft.Index    // the first nonzero leaderExecuted since startup; 1 once this server has been leader
	leaderBusyAt   time.Duration // when the leader last reported not having executed this replica's current batch
	leaderWellAt   time.Duration // when the leader last reported progress, or had executed all committed entries
	ledAt          time.Duration // the latest turn in which this server was the leader
}

// readRefusals has the errors with which a replica refuses reads. They are nil while it serves them.
type readRefusals struct {
	err          error // the error for reads from clients
	inProcessErr error // the error for reads from this process; set only if err is set
}

func (f readRefusals) of(q *Query) error {
	if q.InProcess {
		return f.inProcessErr
	}
	return f.err
}

// noteLeaderProgress records the leader's last executed entry, as reported in a heartbeat.
func (l *lagWatch) noteLeaderProgress(now time.Duration, executed raft.Index) {
	if executed != l.leaderExecuted || executed >= l.r.commit {
		l.leaderWellAt = now
	}
	l.leaderExecuted, l.catchUpTo = executed, cmp.Or(l.catchUpTo, executed)
	if executed != 0 && len(l.r.execution.jobs) > 0 && executed < l.r.execution.jobs[0].batch.To-1 {
		l.leaderBusyAt = now
	}
}

// leaderStalls reports whether committed entries have waited for the leader's state machine for some time.
func (l *lagWatch) leaderStalls(now time.Duration) bool {
	return l.leaderExecuted < l.r.commit && now >= l.leaderWellAt+l.r.group.ElectionTimeoutMin/2
}

// A state machine is stuck after this many maximum election timeouts without progress. The longer time applies while
// long pauses are normal: during the catch-up after a start, a snapshot, a query, and the trial restore of a rollback. It
// also applies if no leader has reported that it has finished the same entries.
const (
	stuckTimeouts     = 8
	StuckTimeoutsLong = 100
)

// stuckAt returns the time at which the state machine counts as stuck, or raft.Never. If the leader was slow to execute
// the same entries, the timeout starts when it was last known to be executing them, and lasts at least as long as it
// spent on them. That leader may have been this server.
func (l *lagWatch) stuckAt() time.Duration {
	r := l.r
	h, hangs := r.node.Hung()
	if !hangs || r.role == raft.RoleLeader {
		return raft.Never
	}
	limit := stuckTimeouts * r.group.ElectionTimeoutMax
	// Compare with 1, not 0, because a leader that has executed nothing reports entry 1.
	catchingUp := l.catchUpTo > 1 && h.Next <= l.catchUpTo
	// Until a leader has finished the same entries, they may be slow on every server.
	leaderHasFinished := l.leaderExecuted >= h.Until
	if catchingUp || !leaderHasFinished || l.runsLongWork() {
		limit = StuckTimeoutsLong * r.group.ElectionTimeoutMax
	}
	leaderTook := max(l.leaderBusyAt, l.ledAt, h.Since) - h.Since
	return h.Since + leaderTook + max(limit, leaderTook)
}

// runsLongWork reports whether a snapshot, a trial restore or a query may explain why the state machine executes nothing.
func (l *lagWatch) runsLongWork() bool {
	r := l.r
	return r.snapshots.running || r.rollbacks.runningTrials > 0 || IsQuery(r.hang.step().job)
}

// hangRefusal returns the error for a read that would wait for a hung state machine, or nil. A caller in this process gets nil if
// the leader was also slow to execute the same entries, or during a trial. Neither indicates a fault of this server.
func (l *lagWatch) hangRefusal(q *Query) error {
	h, _ := l.r.node.Hung()
	leaderWasSlow := l.leaderBusyAt >= h.Since+l.r.group.ElectionTimeoutMax/2
	if !q.InProcess {
		return errMachineHung
	}
	if leaderWasSlow || l.r.trials.isRunning() {
		return nil
	}
	return errMachineHung
}

// limit returns how long work may wait for the state machine before reads are refused.
func (l *lagWatch) limit() time.Duration { return ReadTimeoutFactor * l.r.group.ElectionTimeoutMax }

// behindAt returns the time at which the state machine's oldest pending work will have waited for lagWatch.limit, or raft.Never.
func (l *lagWatch) behindAt() time.Duration {
	at := raft.Never
	if l.r.role == raft.RoleLeader {
		return at
	}
	if l.restoring {
		at = l.restoringSince + l.limit()
	}
	if len(l.r.execution.jobs) > 0 {
		at = min(at, l.r.execution.jobs[0].queuedAt+l.limit())
	}
	return at
}

// turn decides whether the replica refuses reads. If it does, turn also refuses the reads that wait in the apply queue.
// A running query is allowed to finish, because that query may itself be the cause of the lag.
func (l *lagWatch) turn(now time.Duration) {
	r := l.r
	if restoring := !r.restoring.IsZero() || r.incoming.blocksQueries(); restoring != l.restoring {
		l.restoring, l.restoringSince = restoring, now
	}
	if r.role == raft.RoleLeader {
		l.catchUpTo, l.ledAt = 1, now
	}
	switch wrong, missing := r.identity.wrongProgramError(), r.snapshots.missingStateError(); {
	case wrong != nil:
		l.err = fmt.Errorf("%w: %w", wire.ErrBehind, wrong)
		l.inProcessErr = l.err
	case missing != nil:
		l.readRefusals = readRefusals{missing, missing}
	case now < l.behindAt():
		l.readRefusals = readRefusals{}
		return
	case now >= l.stuckAt(), r.hang.callsFailed && errors.Is(l.inProcessErr, errMachineStuck): // keep refusing reads until the hang ends
		l.readRefusals = readRefusals{errMachineStuck, errMachineStuck}
	case l.err != nil && l.inProcessErr == nil:
	case l.restoring:
		l.readRefusals = readRefusals{err: fmt.Errorf("%w: a snapshot is being restored", wire.ErrBehind)}
	default:
		l.readRefusals = readRefusals{err: fmt.Errorf("%w: committed entries have waited for its state machine for more than %v; "+
			"read from another server", wire.ErrBehind, l.limit())}
	}
	r.reads.refuseBehind()
}

// deadline returns when the replica will begin to refuse reads from clients. If it already refuses those, deadline
// returns when it will also refuse reads from its own process.
func (l *lagWatch) deadline() time.Duration {
	switch {
	case l.err == nil:
		return l.behindAt()
	case l.inProcessErr == nil:
		return l.stuckAt()
	}
	return raft.Never
}

// localRead is a stale read in the apply queue. The replica never sees such a read, so the inbox tracks it.
type localRead struct {
	job   *QueryJob
	query *Query
}

// setLag records whether the replica is a follower, and the errors with which the inbox refuses new reads. It returns the
// queued stale reads that the caller must now refuse.
func (b *Inbox) setLag(follower bool, lag readRefusals) (refused []localRead) {
	b.mu.Lock()
	defer b.mu.Unlock()
	changed := b.lag != lag
	b.follower, b.lag = follower, lag
	b.dropStartedReads()
	if changed && lag.err != nil {
		b.localReads = slices.DeleteFunc(b.localReads, func(read localRead) bool {
			refuses := lag.of(read.query) != nil
			if refuses {
				refused = append(refused, read)
			}
			return refuses
		})
	}
	return refused
}

// dropStartedReads stops tracking the oldest stale reads once they have left the queue. The caller holds mu.
func (b *Inbox) dropStartedReads() {
	n := 0
	for n < len(b.localReads) && b.localReads[n].job.started.Load() {
		n++
	}
	clear(b.localReads[:n])
	if n == len(b.localReads) {
		b.localReads = b.localReads[:0]
	} else {
		b.localReads = b.localReads[n:]
	}
}

// LagError returns the error with which a lagging replica refuses the reads of clients, or nil.
func (b *Inbox) LagError() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.lag.err
}
