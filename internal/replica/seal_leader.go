package replica

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/seal"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// sealing is the part of a checkLeader that puts checks and their seals into the log. It has one open check at a time, because a
// seal must follow its own check (design/upgrades.md#rules).
type sealing struct {
	next     *checkRound   // waits for the entry of its check
	last     *checkRound   // the last check in the log, until its seal is there too
	isOpen   bool          // no further check starts, because the reports for last may still arrive
	appendAt time.Duration // the earliest time for the next entry

	wanted   raft.Index // a member waits for a seal at this entry or later
	covered  raft.Index // the last check that has or may get a seal
	repeatAt time.Duration
}

// quickCheckInterval limits the time for which an untrusted build serves a wrong state, if hashing costs little.
const quickCheckInterval = 100 * time.Millisecond

func (l *checkLeader) isSealing() bool { return l.seals.next != nil || l.seals.isOpen }

func (l *checkLeader) mayWriteSeals() bool { return l.r.seals.isInLog() && l.r.seals.canSeal() }

// hasCheapHash reports whether a check in each quickCheckInterval fits into the time budget.
func (r *Replica) hasCheapHash() bool {
	return r.hashes.cost != 0 && r.hashes.pause(hashForCheck) <= quickCheckInterval && r.checks.cycle() == 0
}

// interval returns the time from an entry to its automatic check.
func (l *checkLeader) interval() time.Duration {
	r := l.r
	if r.seals.enabled && r.seals.hasUnsealed() && r.seals.isInLog() && !r.seals.isStuck && r.answers.isMixed() && r.hasCheapHash() {
		return min(r.group.CheckInterval, quickCheckInterval)
	}
	return r.group.CheckInterval
}

// needsEntry reports whether a check belongs into the log. That of an idle group does not.
func (l *checkLeader) needsEntry(round *checkRound, hash bool) bool {
	r := l.r
	isWorthSealing := round.call != nil || r.seals.hasUnsealed()
	return l.mayWriteSeals() && hash && (round.isForSeal || r.seals.enabled && isWorthSealing)
}

// startWantedSeal starts the check for which a member waits.
func (l *checkLeader) startWantedSeal(now time.Duration) {
	if s := &l.seals; s.wanted > s.covered && now >= s.repeatAt && !l.isSealing() && l.mayWriteSeals() {
		l.startRound(now, &checkRound{isForSeal: true}, true)
	}
}

// appendEntries gives the Node a seal or a check that is due.
func (l *checkLeader) appendEntries(now time.Duration) {
	r, s := l.r, &l.seals
	if !l.hasEntry() || now < s.appendAt || r.node.Term() != r.checks.term {
		return
	}
	body, err := wire.CheckEntry(), error(nil)
	if s.next == nil {
		body, err = wire.SealEntry(s.last.seal)
	}
	if err != nil {
		r.fail(err)
		return
	}
	index, err := r.proposals.appendEntry(now, raft.KindNoOp, body)
	switch {
	case err != nil: // The log is full, or the leadership is ending.
		s.appendAt = now + r.group.HeartbeatInterval
	case s.next != nil:
		s.last, s.next, s.isOpen, s.covered, s.wanted = s.next, nil, true, index, 0
		l.beginRound(now, s.last, index, true)
	default:
		if index == l.hashedIndex+1 { // A seal causes no check.
			l.checkedIndex, l.hashedIndex = index, index
		}
		s.last.sealedAt, s.last, s.isOpen = now, nil, false
		s.wanted = 0 // This seal may end the waits. Otherwise the members ask again when they execute it.
	}
}

func (l *checkLeader) hasEntry() bool {
	return l.seals.next != nil || l.seals.last != nil && l.seals.last.seal != nil
}

// decideSeal decides the last check in the log, if its reports suffice. Late ones count until another check begins.
func (l *checkLeader) decideSeal(now time.Duration) {
	r, s, round := l.r, &l.seals, l.seals.last
	if round == nil || round.seal != nil || s.next != nil || compare.ReportOf(round.reports, r.checks.self) == nil {
		return
	}
	hasReported := func(m raft.Member) bool { return compare.ReportOf(round.reports, compare.ReplicaOf(m)) != nil }
	hasHashed := func(m raft.Member) bool {
		return hasReported(m) && compare.ReportOf(round.reports, compare.ReplicaOf(m)).Hashed
	}
	full := r.withoutWitnesses(r.membership)
	check := seal.Check{
		Index: round.request.Index, Trusted: r.seals.own.Trusted, Displaced: r.seals.own.Trust.Displaced, Reports: round.reports,
		HasQuorum:   compare.IsQuorum(r.membership, hasReported),
		IsComplete:  !slices.ContainsFunc(slices.Concat(full.Voters, full.Outgoing), func(m raft.Member) bool { return !hasHashed(m) }),
		IsDismissal: round.request.Action == wire.CheckDismiss,
	}
	var awaited []uint64
	for _, m := range full.Members() {
		if !hasReported(m) && l.awaits(now, round, m) {
			awaited = append(awaited, r.answers.buildOf(m))
		}
	}
	round.seal = check.Decide(awaited)
	// The member that has asked may be one that an operator has released. Its report decides, and an idle group has no next check.
	mayAwaitAsker := round.isForMember() && len(awaited) > 0
	hasOperatorsChoice := round.seal != nil && round.seal.Forced
	if mayAwaitAsker && !hasOperatorsChoice {
		round.seal = nil
	}
	isOver := len(awaited) == 0 && (check.HasQuorum || now >= round.reportedAt+r.checks.publishDelay())
	switch {
	case round.seal != nil:
		s.isOpen, s.covered = true, check.Index
	case s.isOpen && isOver: // Another check would hardly end better, and each one pauses the group.
		s.isOpen, s.covered, s.wanted, s.repeatAt = false, 0, 0, now+max(r.timeoutMax(), 10*r.hashes.cost)
	}
}

// isForMember reports whether a member has asked for the check, and not a client.
func (round *checkRound) isForMember() bool {
	return round.call != nil && round.call.done == Completion(unreadResult{})
}

// awaits reports whether a check waits for a member's report. One that is down or behind delays nothing, or the writes would stop at
// each restart of a rollout.
func (l *checkLeader) awaits(now time.Duration, round *checkRound, m raft.Member) bool {
	r, trust := l.r, l.r.seals.own.Trust
	waited, build := now-round.reportedAt-4*r.hashes.cost, r.answers.buildOf(m)
	isHashing := slices.ContainsFunc(round.peers, func(p checkPeer) bool { return p.member.ID == m.ID && p.isHashing })
	switch {
	case isHashing && (build == trust.Build || build == trust.Displaced) && r.answers.isInReach(m):
		// A slow hash must not cost a build the trust. But a check must end before an answer stops waiting for it, or it could undo that answer.
		return waited < checkCallTimeout && (!r.answers.mayGiveUp() || waited < r.lag.limit())
	case r.seals.isStarting && r.findings.lastOld > r.seals.own.Sure:
		return waited < 2*r.checks.publishDelay() // After a start of all servers, the one with the newest snapshot may come last.
	}
	return waited < r.checks.publishDelay() && r.answers.isInReach(m) && (round.call != nil || !r.answers.isBehind(m))
}

// markReports writes what a seal means for each replica into its report, so that the members judge the state after the seal.
func (round *checkRound) markReports() {
	if round.seal == nil {
		return
	}
	for i := range round.reports {
		report := &round.reports[i]
		switch own := report.HashAt(round.request.Index); {
		case !report.Hashed || report.Released && !round.seal.Forced:
		case seal.Compare(&own, &round.seal.Hash) != seal.Different:
			report.Abstains = report.Abstains && !seal.IsEqual(report, &round.seal.Hash) // The replica reports a lasting doubt itself.
			if round.seal.Forced {
				report.Rejected, report.Quarantined = 0, false
			}
		case report.Sure < own.Index && !report.Quarantined:
			report.Rejected = report.Build
		case report.Rejected == 0:
			report.Quarantined = true
		}
	}
}

// sealIfUneven follows a check that is not in the log. Only a seal stops a replica that differs, or ends a doubt.
func (l *checkLeader) sealIfUneven(round *checkRound) {
	own := compare.ReportOf(round.reports, l.r.checks.self)
	if round.isInLog || own == nil || !own.Hashed || !l.r.seals.enabled {
		return
	}
	index := round.request.Index
	hash := own.HashAt(index)
	isUneven := func(p wire.CheckReport) bool { return p.Hashed && (p.Sure < index || !seal.IsEqual(&p, &hash)) }
	if slices.ContainsFunc(round.reports, isUneven) {
		l.seals.wanted = max(l.seals.wanted, index+1)
	}
}

// hasSpread reports whether the members that have answered a requested check have executed its seal, so that its caller sees the effect.
func (l *checkLeader) hasSpread(now time.Duration, round *checkRound) bool {
	r, index := l.r, round.request.Index
	switch {
	case round == l.seals.last:
		return !l.seals.isOpen
	case round.seal == nil || now >= round.sealedAt+r.checks.usualDuration():
		return true
	}
	return r.seals.own.Sealed >= index && !slices.ContainsFunc(round.peers, func(p checkPeer) bool {
		report := compare.ReportOf(round.reports, compare.ReplicaOf(p.member))
		return report != nil && report.Hashed && p.sealed < index
	})
}

// sealDeadline returns when the leader must append an entry, start a check, or stop waiting for a report.
func (l *checkLeader) sealDeadline() time.Duration {
	r, s := l.r, &l.seals
	switch {
	case !r.acceptsRequests():
		return raft.Never
	case l.hasEntry():
		return max(s.appendAt, r.now)
	case s.isOpen:
		return r.now + r.group.HeartbeatInterval
	case s.wanted > s.covered && l.mayWriteSeals():
		return max(s.repeatAt, r.now)
	}
	return raft.Never
}
