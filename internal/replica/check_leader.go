package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// The leader starts a state check at the index of its last log entry. No replica can have executed a later one, so each can pause
// at that index and report its state. The leader collects the reports and sends all of them to every member
// (design/upgrades.md#state-checks).
//
// Checks need their own timers only while the group is quiet or has one member. Otherwise every heartbeat causes a turn on
// the leader and on its followers.

// checkLeader coordinates the state checks while this replica is the leader. It is reset when the term ends.
type checkLeader struct {
	basePart
	sequence uint64
	rounds   []*checkRound // the running and recent checks, oldest first
	calls    []checkCall   // calls of Check whose check has not started yet

	seals sealing

	dueAt        time.Duration // when the next automatic check starts; zero if nothing is unchecked
	checkedIndex raft.Index    // the index of the latest check
	hashedIndex  raft.Index    // the index of the latest check with state hashes
	wanted       bool          // a member has asked for a check
	hashWanted   bool          // a member has asked for a check, or has skipped the latest hash to save time
	hashAt       time.Duration // the earliest time at which every member may hash its state again
}

// checkCall is a call of Server.Check.
type checkCall struct {
	action   wire.CheckAction
	done     Completion
	attempts int
	startAt  time.Duration
}

// checkRound is one check, as its leader sees it.
type checkRound struct {
	request   wire.CheckRequest // the request sent to the members, with the reports published so far
	reports   []wire.CheckReport
	peers     []checkPeer
	call      *checkCall // the waiting Check call; nil for an automatic check, or once the call is answered
	startedAt time.Duration
	resendAt  time.Duration

	isForSeal  bool // a member waits for its seal
	isInLog    bool
	seal       *wire.Seal
	reportedAt time.Duration // when the leader's own report was ready
	sealedAt   time.Duration
}

// checkPeer is another member's progress in one check.
type checkPeer struct {
	member    raft.Member
	seen      int // the number of reports that the member has confirmed receiving
	repliedAt time.Duration
	sealed    raft.Index // see wire.CheckReply
	isHashing bool
}

const (
	// checkRoundsMax is the number of checks for which the leader accepts late reports.
	checkRoundsMax = 8
	// checkCallsMax limits the concurrent calls of Check in a group.
	checkCallsMax = 4
	// checkAttemptsMax limits the attempts for one call of Check. A check is repeated if a replica could not examine its
	// state at the check's index.
	checkAttemptsMax = 5
	// checkCallTimeout is how long a requested check waits for a member that is still executing, hashing or saving.
	checkCallTimeout = 10 * time.Minute
	// checkResendMax limits the backoff before a message about a state check is sent again.
	checkResendMax = 10 * time.Second
)

// queueCall accepts a call of Check. The check starts later in the same turn.
func (l *checkLeader) queueCall(o adminRequest) {
	r := l.r
	pending := len(l.calls)
	for _, round := range l.rounds {
		if round.call != nil {
			pending++
		}
	}
	switch err := o.check.Validate(); {
	case err != nil:
		r.answer(o.done, nil, err)
	case !r.acceptsRequests():
		r.answer(o.done, nil, r.notLeaderError())
	case pending >= checkCallsMax:
		r.answer(o.done, nil, fmt.Errorf("%w: %d requested state checks are already running in this group", wire.ErrBusy, pending))
	default:
		l.calls = append(l.calls, checkCall{action: o.check, done: o.done})
	}
}

// reset fails the pending calls of Check, and forgets all running and recent checks.
func (l *checkLeader) reset(why func() error) {
	calls, rounds := l.calls, l.rounds
	if l.seals.next != nil {
		rounds = append(rounds, l.seals.next)
	}
	*l = checkLeader{basePart: l.basePart, sequence: l.sequence}
	for _, round := range rounds {
		if round.call != nil {
			calls = append(calls, *round.call)
		}
	}
	for _, call := range calls {
		l.r.answer(call.done, nil, why())
	}
}

func (l *checkLeader) turn(now time.Duration) {
	if l.r.acceptsRequests() {
		l.lead(now)
	}
}

// lead starts the checks that are due, and advances the running ones.
func (l *checkLeader) lead(now time.Duration) {
	l.decideSeal(now)
	for len(l.calls) > 0 && now >= l.calls[0].startAt && !l.isSealing() {
		call := l.calls[0]
		l.calls = l.calls[1:]
		l.startRound(now, &checkRound{call: &call}, true)
	}
	l.startWantedSeal(now)
	l.startDueRound(now)
	for _, round := range l.rounds {
		l.advanceRound(now, round)
	}
}

// deadline returns when the next call of Check starts. In a quiet group, it also covers the timers of automatic and
// running checks.
func (l *checkLeader) deadline() time.Duration {
	r, at := l.r, l.sealDeadline()
	if len(l.calls) > 0 && !l.isSealing() {
		at = min(at, l.calls[0].startAt)
	}
	if r.inspection.isLayer && l.isAlone() { // No heartbeats cause turns.
		for _, due := range [...]time.Duration{l.dueAt, l.hashAt} {
			if due > r.now {
				at = min(at, due)
			}
		}
	}
	if slices.ContainsFunc(l.rounds, func(round *checkRound) bool { return round.call != nil && round.seal != nil }) {
		at = min(at, r.now+r.group.HeartbeatInterval) // see hasSpread
	}
	if !r.node.Quiet() {
		return at
	}
	at = min(at, r.quiet.whileQuiet(l.dueAt))
	if l.hashWanted || l.hashedIndex < r.tail.Next-1 {
		at = min(at, r.quiet.whileQuiet(l.hashAt))
	}
	for _, round := range l.rounds {
		at = min(at, r.quiet.whileQuiet(round.resendAt))
		if len(round.reports) > len(round.request.Reports) {
			at = min(at, r.quiet.whileQuiet(round.startedAt+r.checks.publishDelay()))
		}
	}
	return at
}

// hasOpenWork reports whether a call of Check or a seal is pending.
func (l *checkLeader) hasOpenWork() bool { return l.hasCall() || l.isSealing() }

func (l *checkLeader) hasCall() bool {
	isNextCalled := l.seals.next != nil && l.seals.next.call != nil
	return len(l.calls) > 0 || isNextCalled || slices.ContainsFunc(l.rounds, func(round *checkRound) bool { return round.call != nil })
}

func (l *checkLeader) stop(why error) { l.reset(func() error { return why }) }

// forgetComplete drops the checks that have published the reports of all members, and have nothing left to send.
func (l *checkLeader) forgetComplete() {
	l.rounds = slices.DeleteFunc(l.rounds, func(round *checkRound) bool {
		return round.call == nil && round != l.seals.last && round.resendAt == raft.Never && len(round.request.Reports) > len(round.peers)
	})
}

func (l *checkLeader) isAlone() bool {
	m := &l.r.membership
	return len(m.Voters) == 1 && len(m.Learners) == 0 && !m.Changing()
}

func (l *checkLeader) startDueRound(now time.Duration) {
	r := l.r
	last := r.tail.Next - 1
	needsHash := last > l.hashedIndex || l.hashWanted
	hash := r.checks.hasHasher && needsHash && now >= l.hashAt
	needsCheck := hash || l.wanted || last > l.checkedIndex
	isTurnedOff := r.group.CheckInterval < 0
	// A layer is checked even without other members, because its next start compares the hashes.
	alone := l.isAlone() && !r.inspection.isLayer
	switch {
	case alone || isTurnedOff || !needsCheck:
		l.dueAt = 0
	case l.isSealing():
	case l.dueAt == 0 || l.dueAt > now+l.interval() && r.checks.cycle() == 0 && now >= r.checks.beginAt():
		l.dueAt = r.checks.nextTime(now + l.interval())
	case now >= l.dueAt && now < r.checks.beginAt():
		l.dueAt = r.checks.nextTime(r.checks.beginAt())
	case now >= l.dueAt && len(r.hashes.running) == 0: // wait for running hashes, or new checks could evict one whose hash is slow
		l.startRound(now, new(checkRound), hash)
	}
}

func (l *checkLeader) startRound(now time.Duration, round *checkRound, hash bool) {
	if round.isInLog = l.needsEntry(round, hash); round.isInLog {
		l.seals.next = round
	} else {
		l.beginRound(now, round, l.r.tail.Next-1, hash)
	}
}

func (l *checkLeader) beginRound(now time.Duration, round *checkRound, index raft.Index, hash bool) {
	r := l.r
	l.sequence++
	round.startedAt = now
	round.request = wire.CheckRequest{ID: wire.CheckID{Term: r.term, Sequence: l.sequence}, Index: index, Hash: hash}
	if round.isForSeal {
		round.request.Action = wire.CheckNow
	}
	if call := round.call; call != nil {
		_, isUnread := call.done.(unreadResult)
		round.request.Action, round.request.HashSnapshot = call.action, !isUnread && !l.isAlone()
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
	if len(l.rounds) >= checkRoundsMax { // evict one without a caller; checkCallsMax guarantees that there is one
		k := slices.IndexFunc(l.rounds, func(old *checkRound) bool { return old.call == nil })
		l.rounds = slices.Delete(l.rounds, k, k+1)
	}
	l.rounds = append(l.rounds, round)
	r.checks.join(now, &round.request)
}

// handleReply records a member's reply. The leader passes its own reports here too.
func (l *checkLeader) handleReply(now time.Duration, from wire.CheckReplica, reply *wire.CheckReply) {
	k := slices.IndexFunc(l.rounds, func(round *checkRound) bool { return round.request.ID == reply.ID })
	if k < 0 {
		return
	}
	round := l.rounds[k]
	if p := slices.IndexFunc(round.peers, func(p checkPeer) bool { return compare.ReplicaOf(p.member) == from }); p >= 0 {
		round.peers[p].seen, round.peers[p].repliedAt = max(round.peers[p].seen, reply.Seen), now
		round.peers[p].sealed, round.peers[p].isHashing = max(round.peers[p].sealed, reply.Sealed), reply.Hashing
	} else if from == l.r.checks.self {
		round.reportedAt = now
	} else {
		return
	}
	if report := reply.Report; report != nil && report.Replica == from && compare.ReportOf(round.reports, from) == nil {
		round.reports = append(round.reports, *report)
		l.hashAt = max(l.hashAt, now+time.Duration(report.HashWaitNanos))
		l.hashWanted = l.hashWanted || report.HashDeferred
	}
}

// handleWanted handles a member's request for a check or a snapshot.
func (l *checkLeader) handleWanted(w *wire.CheckWanted) {
	r := l.r
	switch {
	case w.Seal != 0:
		l.seals.wanted = max(l.seals.wanted, w.Seal)
	case w.Now:
		if !l.hasCall() { // The member asks again if the running check does not serve it.
			l.queueCall(adminRequest{check: wire.CheckNow, done: unreadResult{}})
		}
	case w.Snapshot == 0:
		l.wanted, l.hashWanted = true, true
	case r.snapshots.newestIndex < w.Snapshot && r.applied >= w.Snapshot && !r.snapshots.running:
		r.snapshots.requestNewer()
	}
}

// unreadResult completes a check that a member has asked for. That member draws its own conclusions from the reports.
type unreadResult struct{}

// Complete implements Completion.
func (unreadResult) Complete([]byte, error) {}

// advanceRound takes the next steps of one check. It publishes new reports, resends the request to members that have not
// confirmed it, and answers the waiting Check call once the check is over.
func (l *checkLeader) advanceRound(now time.Duration, round *checkRound) {
	age, fresh := now-round.startedAt, false
	if l.mustPublish(round, age) {
		round.markReports()
		round.request.Reports, fresh = slices.Clip(round.reports), true
		l.r.checks.conclude(&round.request)
		l.r.checks.noteComplete(&round.request)
		l.r.upgrades.notePublished(now)
		l.sealIfUneven(round)
	}
	if fresh || now >= round.resendAt {
		l.sendRound(now, round, fresh)
	}
	if round.call == nil {
		return
	}
	if age >= checkCallTimeout || l.isRoundSettled(now, round) && l.hasSpread(now, round) {
		l.completeCall(now, round)
	}
}

// mustPublish reports whether the leader must now pass on the reports that it has collected for a check of the given age.
func (l *checkLeader) mustPublish(round *checkRound, age time.Duration) bool {
	hasNewReports := len(round.reports) > len(round.request.Reports)
	if !hasNewReports {
		return false
	}
	allHaveReported := len(round.reports) > len(round.peers) // The leader reports too, but is not among the peers.
	// The wait is limited, so that a member that is down cannot keep the others from comparing their states.
	return allHaveReported || age >= l.r.checks.publishDelay()
}

// sendRound sends a check's request and reports to the members that lack them. fresh means that reports were just published.
func (l *checkLeader) sendRound(now time.Duration, round *checkRound, fresh bool) {
	r := l.r
	age := now - round.startedAt
	open := round.call != nil || age < r.checks.publishDelay() || round == l.seals.last && l.seals.isOpen
	round.resendAt = raft.Never
	for _, p := range round.peers {
		if l.needsNotice(round, p, open, fresh) {
			r.sendNotice(p.member, topicCheck, wire.CheckNotice{Request: &round.request})
			round.resendAt = now + r.timeoutMin()/2
			if !open {
				round.resendAt += min(age/4, checkResendMax)
			}
		}
	}
}

// needsNotice reports whether a member must be sent a check's request and reports now. open means that the leader still
// waits for reports, and fresh that it has just published some.
func (l *checkLeader) needsNotice(round *checkRound, p checkPeer, open, fresh bool) bool {
	hasReported := compare.ReportOf(round.reports, compare.ReplicaOf(p.member)) != nil
	hasAllReports := p.seen >= len(round.request.Reports)
	switch {
	case !hasReported && l.r.quiet.isAbsent(p.member):
		return false
	case round.call != nil:
		// A requested check keeps sending, so that a member that waits for a slow peer knows that the check still runs.
		return true
	case open:
		return !hasReported || !hasAllReports
	case hasAllReports:
		return false
	case fresh:
		return true
	case !hasReported:
		return false // That member will ask for a new check.
	}
	// The latest check keeps resending its reports, so that a diverged replica is quarantined even if the group is idle.
	return round == l.rounds[len(l.rounds)-1]
}

// isRoundSettled reports whether each replica has either sent its own report and received all others, or stopped responding.
func (l *checkLeader) isRoundSettled(now time.Duration, round *checkRound) bool {
	if compare.ReportOf(round.reports, l.r.checks.self) == nil || len(round.request.Reports) < len(round.reports) {
		return false
	}
	for _, p := range round.peers {
		finished := compare.ReportOf(round.reports, compare.ReplicaOf(p.member)) != nil && p.seen == len(round.reports)
		if !finished && now-p.repliedAt < 4*l.r.timeoutMax() {
			return false
		}
	}
	return true
}

func (l *checkLeader) completeCall(now time.Duration, round *checkRound) {
	r := l.r
	call := *round.call
	round.call = nil
	call.attempts++
	if call.attempts < checkAttemptsMax && slices.ContainsFunc(round.reports, func(one wire.CheckReport) bool { return one.Retry }) {
		call.startAt = now + r.timeoutMin()<<(call.attempts-1)
		l.calls = append(l.calls, call)
		return
	}
	result, err := wire.EncodeClientValue(r.quarantine.findings.Result(&round.request, r.withoutWitnesses(r.membership)))
	r.answer(call.done, result, err)
}
