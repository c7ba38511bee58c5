package server

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/compare"
)

// The leader names the last entry of its log as the index of a check. No replica can have executed a later one, so
// each can stop there. The leader collects the reports and sends all of them to every member (decision 58).
//
// The checks have timers only while the group is quiet. Otherwise a leader with other members has a turn at every
// heartbeat, and so has a follower.

// checkLeader is the leader's part in the checks. It is reset when the term ends.
type checkLeader struct {
	sequence uint64
	rounds   []*checkRound // oldest first
	calls    []checkCall   // calls of Check that have no round yet

	dueAt        time.Duration // when the next automatic check starts; zero if nothing is unchecked
	checkedIndex raft.Index    // the index of the latest check
	hashedIndex  raft.Index    // the index of the latest check with state hashes
	wanted       bool          // a member has asked for a check
	hashWanted   bool          // a member has asked for a check, or could not afford the latest hash
	hashAt       time.Duration // when every member can afford to hash its state again
}

// checkCall is a call of Server.Check.
type checkCall struct {
	action   CheckAction
	done     Completion
	attempts int
	startAt  time.Duration
}

// checkRound is one check, as its leader sees it.
type checkRound struct {
	request   wire.CheckRequest // contains the published reports
	reports   []wire.CheckReport
	peers     []checkPeer
	call      *checkCall // nil for an automatic check, and after the call has completed
	startedAt time.Duration
	resendAt  time.Duration
}

// checkPeer is another member's progress in one check.
type checkPeer struct {
	member    raft.Member
	seen      int // the number of reports that it has confirmed
	repliedAt time.Duration
}

const (
	// checkRoundsMax is the number of checks for which the leader accepts late reports.
	checkRoundsMax = 8
	// checkCallsMax limits the concurrent calls of Check in a group.
	checkCallsMax = 4
	// checkAttemptsMax is how often a requested check is made if replicas miss its index.
	checkAttemptsMax = 5
	// checkCallTimeout is how long a requested check waits for a member that is still executing, hashing or saving.
	checkCallTimeout = 10 * time.Minute
	// checkResendMax is the longest pause before a notice is repeated.
	checkResendMax = 10 * time.Second
)

// publishDelay is how long the leader waits for all reports before it publishes those that it has.
func (r *replica) publishDelay() time.Duration { return 2 * r.group.ElectionTimeoutMax }

// queueCheckCall accepts a call of Check. Its round starts later in the same turn.
func (r *replica) queueCheckCall(o adminRequest) {
	l := &r.checks.leader
	pending := len(l.calls)
	for _, round := range l.rounds {
		if round.call != nil {
			pending++
		}
	}
	switch err := o.check.Validate(); {
	case err != nil:
		r.answer(o.done, nil, err)
	case r.role != raft.RoleLeader:
		r.answer(o.done, nil, r.notLeaderError())
	case pending >= checkCallsMax:
		r.answer(o.done, nil, fmt.Errorf("%w: %d requested state checks are already running in this group", ErrBusy, pending))
	default:
		l.calls = append(l.calls, checkCall{action: o.check, done: o.done})
	}
}

// resetCheckLeader fails the pending calls of Check, and forgets the rounds.
func (r *replica) resetCheckLeader(why func() error) {
	l := r.checks.leader
	r.checks.leader = checkLeader{sequence: l.sequence}
	for _, round := range l.rounds {
		if round.call != nil {
			l.calls = append(l.calls, *round.call)
		}
	}
	for _, call := range l.calls {
		r.answer(call.done, nil, why())
	}
}

// leadChecks starts the checks that are due, and advances the running ones.
func (r *replica) leadChecks(now time.Duration) {
	l := &r.checks.leader
	for len(l.calls) > 0 && now >= l.calls[0].startAt {
		call := l.calls[0]
		l.calls = l.calls[1:]
		r.startRound(now, &call, true)
	}
	r.startDueRound(now)
	for _, round := range l.rounds {
		r.advanceRound(now, round)
	}
}

// checksDeadline returns when a call of Check or ReplaceState needs a turn although no message arrives.
func (r *replica) checksDeadline() time.Duration {
	at := raft.Never
	if calls := r.checks.leader.calls; len(calls) > 0 {
		at = calls[0].startAt
	}
	if p := r.checks.replacement; p != nil && r.restoring.IsZero() {
		at = min(at, p.heardAt+r.replacementTimeout())
	}
	return at
}

// eachCheckDeadline calls f with the times at which the checks of a quiet replica may have work. Some are in the past.
func (r *replica) eachCheckDeadline(f func(time.Duration)) {
	c, l := &r.checks, &r.checks.leader
	f(c.askAt)
	f(c.record.retryAt)
	f(l.dueAt)
	if l.hashWanted || l.hashedIndex < r.tail.Next-1 {
		f(l.hashAt)
	}
	for _, round := range l.rounds {
		f(round.resendAt)
		if len(round.reports) > len(round.request.Reports) {
			f(round.startedAt + r.publishDelay())
		}
	}
}

// hasCalls reports whether a call of Check is pending.
func (l *checkLeader) hasCalls() bool {
	return len(l.calls) > 0 || slices.ContainsFunc(l.rounds, func(round *checkRound) bool { return round.call != nil })
}

func (r *replica) startDueRound(now time.Duration) {
	l, last, m := &r.checks.leader, r.tail.Next-1, &r.membership
	hash := r.checks.hasHasher && (last > l.hashedIndex || l.hashWanted) && now >= l.hashAt
	alone := len(m.Voters) == 1 && len(m.Learners) == 0 && !m.Changing()
	switch {
	case alone || r.group.CheckInterval < 0 || !hash && !l.wanted && last <= l.checkedIndex:
		l.dueAt = 0
	case l.dueAt == 0:
		l.dueAt = r.nextCheckTime(now + r.group.CheckInterval)
	case now >= l.dueAt && now < r.checksBeginAt():
		l.dueAt = r.nextCheckTime(r.checksBeginAt())
	case now >= l.dueAt && len(r.checks.hashes.running) == 0: // later checks must not push out one with a slow hash
		r.startRound(now, nil, hash)
	}
}

func (r *replica) startRound(now time.Duration, call *checkCall, hash bool) {
	l := &r.checks.leader
	l.sequence++
	round := &checkRound{call: call, startedAt: now}
	round.request = wire.CheckRequest{ID: wire.CheckID{Term: r.term, Sequence: l.sequence}, Index: r.tail.Next - 1, Hash: hash}
	if call != nil {
		round.request.Action = call.action
	}
	for _, m := range r.membership.Members() {
		if compare.ReplicaOf(m) != r.checks.self {
			round.peers = append(round.peers, checkPeer{member: m, repliedAt: now})
		}
	}
	l.dueAt, l.wanted, l.checkedIndex = 0, false, round.request.Index
	if hash {
		l.hashWanted, l.hashedIndex = false, round.request.Index
	}
	if len(l.rounds) >= checkRoundsMax { // fewer than that have calls
		k := slices.IndexFunc(l.rounds, func(old *checkRound) bool { return old.call == nil })
		l.rounds = slices.Delete(l.rounds, k, k+1)
	}
	l.rounds = append(l.rounds, round)
	r.joinCheck(now, &round.request)
}

// handleCheckReply records a member's reply. The leader passes its own reports here too.
func (r *replica) handleCheckReply(now time.Duration, from wire.CheckReplica, reply *wire.CheckReply) {
	l := &r.checks.leader
	k := slices.IndexFunc(l.rounds, func(round *checkRound) bool { return round.request.ID == reply.ID })
	if k < 0 {
		return
	}
	round := l.rounds[k]
	if p := slices.IndexFunc(round.peers, func(p checkPeer) bool { return compare.ReplicaOf(p.member) == from }); p >= 0 {
		round.peers[p].seen, round.peers[p].repliedAt = max(round.peers[p].seen, reply.Seen), now
	} else if from != r.checks.self {
		return
	}
	if report := reply.Report; report != nil && report.Replica == from && compare.ReportOf(round.reports, from) == nil {
		round.reports = append(round.reports, *report)
		l.hashAt = max(l.hashAt, now+time.Duration(report.HashWaitNanos))
		l.hashWanted = l.hashWanted || report.HashDeferred
	}
}

// handleCheckWanted handles a member's request for a check or a snapshot.
func (r *replica) handleCheckWanted(w *wire.CheckWanted) {
	switch s := &r.snapshot; {
	case w.Snapshot == 0:
		r.checks.leader.wanted, r.checks.leader.hashWanted = true, true
	case s.newestIndex < w.Snapshot && r.applied >= w.Snapshot && !s.running:
		r.wantNewerSnapshot()
	}
}

// advanceRound publishes new reports, repeats the request for members that have not confirmed it, and completes the
// round's call.
func (r *replica) advanceRound(now time.Duration, round *checkRound) {
	age, fresh := now-round.startedAt, false
	if len(round.reports) > len(round.request.Reports) && (len(round.reports) > len(round.peers) || age >= r.publishDelay()) {
		round.request.Reports, fresh = slices.Clip(round.reports), true
		r.concludeCheck(&round.request)
		r.noteCompleteCheck(&round.request)
	}
	if fresh || now >= round.resendAt {
		r.sendRound(now, round, fresh)
	}
	if round.call != nil && (age >= checkCallTimeout || r.isRoundSettled(now, round)) {
		r.completeCheckCall(now, round)
	}
}

// sendRound sends the request to the members that lack it or its reports. An automatic check soon gives up on a member
// that has not reported, because that member asks for a new check by itself. Only the latest one keeps repeating its
// reports, so that no replica of an idle group misses its quarantine.
func (r *replica) sendRound(now time.Duration, round *checkRound, fresh bool) {
	l, age := &r.checks.leader, now-round.startedAt
	open := round.call != nil || age < r.publishDelay()
	round.resendAt = raft.Never
	for _, p := range round.peers {
		reported := compare.ReportOf(round.reports, compare.ReplicaOf(p.member)) != nil
		if !reported && r.isAbsent(p.member) {
			continue
		}
		unconfirmed := p.seen < len(round.request.Reports)
		if open && (!reported || unconfirmed) || unconfirmed && (fresh || reported && round == l.rounds[len(l.rounds)-1]) {
			r.sendNotice(p.member, topicCheck, wire.CheckNotice{Request: &round.request})
			round.resendAt = now + r.group.ElectionTimeoutMin/2
			if !open {
				round.resendAt += min(age/4, checkResendMax)
			}
		}
	}
}

// isRoundSettled reports whether every replica has reported and knows all reports, or is silent.
func (r *replica) isRoundSettled(now time.Duration, round *checkRound) bool {
	if compare.ReportOf(round.reports, r.checks.self) == nil || len(round.request.Reports) < len(round.reports) {
		return false
	}
	for _, p := range round.peers {
		finished := compare.ReportOf(round.reports, compare.ReplicaOf(p.member)) != nil && p.seen == len(round.reports)
		if !finished && now-p.repliedAt < 4*r.group.ElectionTimeoutMax {
			return false
		}
	}
	return true
}

func (r *replica) completeCheckCall(now time.Duration, round *checkRound) {
	call := *round.call
	round.call = nil
	call.attempts++
	if call.attempts < checkAttemptsMax && slices.ContainsFunc(round.reports, func(one wire.CheckReport) bool { return one.Retry }) {
		call.startAt = now + r.group.ElectionTimeoutMin<<(call.attempts-1)
		r.checks.leader.calls = append(r.checks.leader.calls, call)
		return
	}
	result, err := wire.EncodeClientValue(r.checks.findings.Result(&round.request, r.membership))
	r.answer(call.done, result, err)
}
