package raft

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// ChangeMembership returns these errors in addition to ErrNotLeader and ErrChange.
var (
	// ErrChangeOpen: another change is under way; ask again when it has ended.
	ErrChangeOpen = errors.New("raft: another membership change is in progress")
	// ErrChangeMoved: the membership is not the one that the caller expects.
	ErrChangeMoved = errors.New("raft: the membership has changed")
	// ErrChangeEarly: the leader is not ready; retry soon. The text gives one of three reasons. The leader has not
	// committed an entry in its term. Or the previous membership is not committed. Or the leader was elected less than
	// ElectionTimeoutMax ago, and does not know yet which servers are reachable.
	ErrChangeEarly = errors.New("raft: the leader is not ready for a change yet")
	// ErrChangeUnsafe: the group could become unavailable after the change. The text has the reason and what to do.
	// MembershipChange.Forced skips this check, except for a replacement of the leader's own store.
	ErrChangeUnsafe = errors.New("raft: the change could cost the group its majority")
)

// FromBootstrap stands for the initial membership in MembershipChange.From. That membership's own index, zero, cannot
// be used there, because zero means "any membership". FromBootstrap is unambiguous: entry 1 is always a leader's no-op,
// never a membership.
const FromBootstrap Index = 1

// MembershipChange is the argument of ChangeMembership. Either all of Changes are made, or none.
type MembershipChange struct {
	Changes []Change
	// From guards against concurrent changes: unless the current membership has this index (MembershipAt.Index), the
	// error is ErrChangeMoved. Use FromBootstrap for the initial membership, or zero to skip the check. Take the index
	// from a committed membership, such as the result of a server's or client's Members method. An uncommitted
	// membership can still be replaced by a different one at the same index.
	From Index
	// Forced skips two checks: that a majority of the resulting voters is reachable, and that no server still runs on a
	// store that is being replaced. Forced is not stored in the log, so a new leader that takes over the change runs
	// the checks. If they fail, it eventually aborts the change, unless you repeat the request with Forced.
	Forced bool
	// Cancel aborts the change in progress, if there is one. This is possible only while its new members are still catching
	// up. Changes must be empty.
	Cancel bool
}

// Holds reports whether the changes are already made in m, or are in progress.
func (m Membership) Holds(changes []Change) bool {
	w := m
	if m.Changing() {
		w = Membership{Voters: m.WantedVoters, Learners: m.WantedLearners}
	}
	for _, c := range changes {
		if !w.containsChange(c) {
			return false
		}
	}
	return true
}

func (m Membership) containsChange(c Change) bool {
	voter, learner := indexOf(m.Voters, c.Member.ID), indexOf(m.Learners, c.Member.ID)
	var at Member
	switch {
	case voter >= 0:
		at = m.Voters[voter]
	case learner >= 0:
		at = m.Learners[learner]
	}
	switch c.Kind {
	case ChangeAddVoter:
		return voter >= 0 && at.Store == c.Member.Store
	case ChangeAddLearner:
		return learner >= 0 && at.Store == c.Member.Store
	case ChangePromote:
		return voter >= 0
	case ChangeDemote:
		return learner >= 0
	case ChangeRemove:
		return voter < 0 && learner < 0
	case ChangeReplace:
		return at.ID != 0 && at.Store == c.Member.Store
	case ChangeAddress:
		return at.ID != 0 && at.Address == c.Member.Address
	}
	return false
}

// ChangeMembership begins a change. This leader or a later one completes or aborts it. If the change is already made or
// in progress, the call succeeds without starting another.
//
// If the call succeeds, Actions.ChangeEnded later reports the final, committed membership. Use Membership.Holds to see
// whether the change was made. If this server loses leadership first, nothing is reported; repeat the request on the
// new leader. If the call returns an error, no change was started.
func (n *Node) ChangeMembership(now time.Duration, c MembershipChange) error {
	if !n.beginInput(now) {
		return ErrFault
	}
	if !n.acceptsRequests() {
		return ErrNotLeader
	}
	w, err := n.validateChange(c)
	if err != nil {
		return err
	}
	m := n.membership()
	switch {
	case c.Cancel && m.Changing():
		n.abortChange(m, Member{}, "it was cancelled")
		return nil
	case w.IsZero():
		n.leadership.repeatChangeReport = true
		if c.Forced && m.Changing() {
			n.leadership.changeForced = true // A repeated request can force the change in progress.
		}
		return nil
	}
	n.leadership.changeForced = c.Forced
	n.appendMembership(m.firstStage(w))
	return nil
}

// validateChange returns the membership that a change would produce, or an error if the change must not start. It
// returns the zero Membership if the change is already made, is in progress, or is a cancellation.
func (n *Node) validateChange(c MembershipChange) (Membership, error) {
	at := n.memberships[len(n.memberships)-1]
	m := at.Membership
	switch {
	case c.Cancel && len(c.Changes) > 0:
		return Membership{}, withReason(ErrChange, "Cancel cannot be combined with other changes")
	case !c.Cancel && len(c.Changes) == 0:
		return Membership{}, withReason(ErrChange, "it contains no changes")
	case c.Cancel && m.Joint():
		return Membership{}, withReason(ErrChangeOpen, "it can no longer be cancelled and will complete automatically")
	case !c.Cancel && m.Holds(c.Changes):
		return Membership{}, nil
	case n.isTransferringLeadership():
		return Membership{}, ErrTransferring
	case !n.ownTermCommitted():
		// Another server may have an uncommitted membership of an earlier leader. Until an entry of this term is
		// committed, that server can still be elected, by a quorum that need not overlap those of the new membership.
		return Membership{}, n.notReadyError(at)
	case at.Index > n.commit:
		// Only consecutive memberships are sure to have overlapping quorums, so changes must not overtake each other.
		return Membership{}, n.notReadyError(at)
	case c.Cancel:
		return Membership{}, nil
	case m.Changing():
		return Membership{}, ErrChangeOpen
	case n.leadership.reportedChangeIndex != at.Index || n.leadership.repeatChangeReport:
		return Membership{}, withReason(ErrChangeEarly, "the previous change has just ended")
	case c.From != 0 && c.From != at.guardIndex():
		return Membership{}, withReason(ErrChangeMoved, "it is now %s, not %s", describeGuardIndex(at.guardIndex()), describeGuardIndex(c.From))
	}
	w, err := m.After(c.Changes)
	if err != nil {
		return Membership{}, err
	}
	return w, n.checkChangeSafety(m, w, c.Forced)
}

// memberOverheadBytes is the approximate size of a member in a membership entry, without its address.
const memberOverheadBytes = 32

// appendMembership appends a membership entry, which takes effect immediately (dissertation 4.1).
func (n *Node) appendMembership(m Membership) {
	bytes := BlockHeaderSize + entryHeaderBytes
	for _, list := range m.memberLists() {
		for _, member := range list {
			bytes += memberOverheadBytes + len(member.Address)
		}
	}
	if n.isOnlyMember() {
		// A sole member needs no responses, so quorumContactAt is out of date. Reset it, or the leader would step down
		// as soon as the group grows.
		n.leadership.quorumContactAt = n.clock.now
	}
	if m.Joint() {
		// End the lease. Only the old voters have promised not to elect another leader, and the new voters will soon be able
		// to elect a leader without them (lease.go).
		n.leadership.leaseEnd = 0
	}
	index := n.terms.next
	n.leadership.caughtUpAt = 0
	n.appendAsLeader(KindMembership, 1, bytes)
	n.memberships = append(n.memberships, MembershipAt{Index: index, Membership: m})
	n.reportMembershipChange()
	n.syncProgressWithMembers(index)
}

// syncProgressWithMembers starts replication to new members and marks removed members. The leader keeps replicating to
// a removed member until that member has learned of its removal.
func (n *Node) syncProgressWithMembers(index Index) {
	members := n.membership().Members()
	for _, member := range members {
		if n.isSelf(member) {
			continue
		}
		if p := n.leadership.progressOf(member.ID, member.Store); p != nil {
			p.member, p.removalIndex, p.removalRound, p.addedAt = member, 0, 0, n.clock.now
			p.catchUpTarget, p.slowRounds, p.lastRoundFast = 0, 0, false
			p.incompatible = ""
			continue
		}
		n.leadership.progress = append(n.leadership.progress, &progress{member: member, next: n.terms.next, addedAt: n.clock.now, advancedAt: n.clock.now})
	}
	for _, p := range n.leadership.progress {
		if p.removalIndex == 0 && !slices.ContainsFunc(members, p.member.sameIdentity) {
			p.removalIndex, p.removedAt = index, n.clock.now
		}
	}
}

// isRemovedBefore reports whether an entry before index has removed the member.
func (p *progress) isRemovedBefore(index Index) bool {
	return p.removalIndex != 0 && p.removalIndex < index
}

// dropRemovedMembers stops replication to removed members that have learned of their removal, or that have been
// unreachable for JoinTimeout. It also drops those that only a snapshot from after their removal could inform. They ask
// once the heartbeats stop (removal.go).
func (n *Node) dropRemovedMembers() {
	kept := n.leadership.progress[:0]
	for _, p := range n.leadership.progress {
		knowsRemoval := p.removalRound != 0 && p.confirmedRound >= p.removalRound
		isRemovalCompacted := p.isRemovedBefore(n.terms.first - 1)
		awaitsLaterSnapshot := p.state == ProgressSnapshot && p.isRemovedBefore(p.offeredSnapshot.Index)
		isTooLate := isRemovalCompacted || awaitsLaterSnapshot
		isGone := p.removalIndex != 0 && n.clock.now-max(p.removedAt, p.respondedAt) > n.config.JoinTimeout
		if knowsRemoval || isTooLate || isGone {
			continue
		}
		kept = append(kept, p)
	}
	clear(n.leadership.progress[len(kept):])
	n.leadership.progress = kept
}

// advanceChange takes the leader's next step in a membership change, once the previous step is committed.
func (n *Node) advanceChange() {
	at := n.memberships[len(n.memberships)-1]
	// If the leader left the joint phase before its entry is committed, the old and the new voters could each elect a
	// leader without the others (dissertation 4.3). validateChange explains the wait for an entry of this term.
	if n.role != RoleLeader || at.Index > n.commit || !n.ownTermCommitted() {
		return
	}
	n.dropRemovedMembers()
	switch m := at.Membership; {
	case m.Changing() && n.leadership.transfer != nil:
		return // Nothing may be appended during a transfer. The next leader continues the change.
	case m.Joint():
		n.appendMembership(m.finalStage())
		return
	case m.Changing():
		n.advanceCatchUp(m)
		return
	case n.leadership.reportedChangeIndex != at.Index || n.leadership.repeatChangeReport:
		n.leadership.reportedChangeIndex, n.leadership.repeatChangeReport = at.Index, false
		at.Membership = m.Clone()
		n.pendingActions().ChangeEnded = &ChangeEnded{At: at}
		if n.leadership.abortIndex == at.Index {
			n.pendingActions().ChangeEnded.GaveUp = n.leadership.abortedChange
		}
	}
	if n.isLeaving() && n.leadership.transfer == nil {
		n.beginTransfer(transfer{mustStepDown: true, reason: "the leader is no longer a voter"})
	}
}

// A new member must catch up before it becomes a voter (dissertation 4.2.1). These limits decide when the leader aborts
// the change.
const (
	// slowCatchUpRoundsMax is the number of consecutive slow rounds after which the change is aborted.
	slowCatchUpRoundsMax = 10
	// catchUpStallTimeouts is how long a new member may stall before the change is aborted, as a multiple of JoinTimeout. A
	// member stalls if neither its log nor its snapshot download advances.
	catchUpStallTimeouts = 10
)

// advanceCatchUp starts the joint phase once every new voter has caught up. It aborts the change if a new voter fails
// to catch up.
func (n *Node) advanceCatchUp(m Membership) {
	if n.config.Witness {
		return // The next leader continues. Only a server with a state can tell whether a new voter's program fits.
	}
	now, ready := n.clock.now, true
	for _, v := range m.newVoters() {
		p := n.leadership.progressOf(v.ID, v.Store)
		if p == nil {
			continue // The new voter is this leader itself, which has no progress record.
		}
		p.updateCatchUpRound(n.commit, now, n.memberTimeoutMin(p))
		isSilent := now-max(p.respondedAt, p.addedAt) > n.config.JoinTimeout
		isStuck := p.match < p.catchUpTarget && now-max(p.advancedAt, p.addedAt) > catchUpStallTimeouts*n.config.JoinTimeout
		switch {
		case p.incompatible != "":
			n.abortChange(m, v, p.incompatible)
			return
		case isSilent:
			n.abortChange(m, v, p.unreachableReason())
			return
		case p.slowRounds >= slowCatchUpRoundsMax, isStuck:
			n.abortChange(m, v, "it does not catch up")
			return
		}
		ready = ready && p.isCaughtUp(now, n.memberTimeoutMin(p)) && n.isReachable(p.member)
	}
	if !ready {
		n.leadership.caughtUpAt = 0
		return
	}
	if n.leadership.caughtUpAt == 0 {
		n.leadership.caughtUpAt = now
	}
	switch p := n.unprovenVoter(m); {
	case p != nil:
		// A restore reports no progress, and a large state can exceed any limit.
		restoring := p.applied < p.offeredIndex
		if !restoring && now-max(p.appliedAt, n.leadership.caughtUpAt) > catchUpStallTimeouts*n.config.JoinTimeout {
			n.abortChange(m, p.member, "its state machine does not execute the log")
		}
	case n.leadership.changeForced || n.hasMajority(m.WantedVoters, n.canReplicate):
		n.appendMembership(m.jointStage())
	case now-n.leadership.caughtUpAt > n.config.JoinTimeout:
		n.abortChange(m, Member{}, n.describeMissingMajority(m.WantedVoters, n.canReplicate))
	}
}

// unprovenVoter returns a new voter that must execute the change's first entry before the group may depend on it, or nil.
// The group depends on it if the change gives up an old voter, or if the old voters are not a majority of the new ones.
// Having the log proves nothing about the state machine, which may fail to restore, or stop at an entry that the old
// voters have executed. Replacing a lost store gives up nothing, and a witness has nothing to prove.
func (n *Node) unprovenVoter(m Membership) *progress {
	givesUp := slices.ContainsFunc(m.Voters, func(old Member) bool {
		at := indexOf(m.WantedVoters, old.ID)
		if at < 0 {
			return true // The change removes or demotes this voter.
		}
		isReplaced := m.WantedVoters[at].Store != old.Store
		return isReplaced && n.isReachable(old) // A store that still responds is not lost.
	})
	isOld := func(v Member) bool { return slices.ContainsFunc(m.Voters, v.sameIdentity) }
	if !givesUp && n.hasMajority(m.WantedVoters, isOld) {
		return nil
	}
	// A member that reports no executed index for a whole election timeout runs a version that never does.
	mayReport := n.clock.now-n.leadership.caughtUpAt < n.timeoutMax()
	changeIndex := n.memberships[len(n.memberships)-1].Index
	for _, v := range m.newVoters() {
		p := n.leadership.progressOf(v.ID, v.Store)
		if p == nil || p.witness {
			continue
		}
		neverReports := p.applied == 0 && !mayReport
		if p.applied < changeIndex && !neverReports {
			return p
		}
	}
	return nil
}

func (n *Node) abortChange(m Membership, v Member, reason string) {
	n.leadership.abortedChange, n.leadership.abortIndex = &GaveUp{Member: v, Reason: reason}, n.terms.next
	n.pendingActions().GaveUp = n.leadership.abortedChange
	n.trace(Trace{Kind: TraceGaveUp, Server: v.ID, Reason: reason})
	n.appendMembership(m.withoutChange())
}

// unreachableReason explains why a new member does not respond. A member stops responding once it learns that it has
// lost log entries.
func (p *progress) unreachableReason() string {
	if p.lostLog {
		return "its store has lost data; give it a new store"
	}
	return "it is unreachable"
}

// updateCatchUpRound ends the current catch-up round if the member has all entries that were committed when the round
// started. A round is fast if it took less than an election timeout, which the caller passes as the last argument. After
// a fast round, the remaining entries should take no longer, so making the member a voter does not stall the group.
func (p *progress) updateCatchUpRound(last Index, now, enough time.Duration) {
	if p.catchUpTarget == 0 {
		p.catchUpTarget, p.catchUpStartedAt = last, now
	}
	if p.match < p.catchUpTarget {
		return
	}
	took := now - p.catchUpStartedAt
	p.lastRoundFast = took < enough
	switch {
	case p.lastRoundFast:
		p.slowRounds = 0
	case took > p.lastRoundTook*3/4: // A member whose rounds become shorter is catching up, however long that takes.
		p.slowRounds++
	}
	p.lastRoundTook = took
	p.catchUpTarget, p.catchUpStartedAt = last, now
}

// isCaughtUp reports whether the last catch-up round was fast and the current one has not taken too long yet.
func (p *progress) isCaughtUp(now, enough time.Duration) bool {
	return p.lastRoundFast && now-p.catchUpStartedAt < enough
}

// isLeaving reports whether this leader is no longer a voter. It then stays leader only until its removal or demotion is
// committed.
func (n *Node) isLeaving() bool {
	return !n.membership().IsVoter(n.config.ID, n.config.Store)
}

// The following functions are the safety checks for membership changes. Each error names the cause and the remedy.

// notReadyError explains which entry must be committed before a change can start.
func (n *Node) notReadyError(at MembershipAt) error {
	if !n.ownTermCommitted() {
		return withReason(ErrChangeEarly, "a majority has not confirmed the leader in term %d yet", n.hardState.Term)
	}
	return withReason(ErrChangeEarly, "a majority has not saved the membership of entry %d yet", at.Index)
}

// justElectedError returns ErrChangeEarly for a leader that does not know yet which servers are reachable.
func (n *Node) justElectedError(what string) error {
	return withReason(ErrChangeEarly, "it has just been elected; %s", what)
}

// checkChangeSafety returns an error if the change from m to w could make the group unavailable, or would replace a
// store that is still in use.
func (n *Node) checkChangeSafety(m, w Membership, forced bool) error {
	for _, old := range m.Voters {
		now, ok := w.Member(old.ID)
		if !ok || now.Store == old.Store {
			continue
		}
		switch {
		case n.isSelf(old):
			return withReason(ErrChangeUnsafe, "server %d is the leader, so its disk is not lost; to replace its store, transfer leadership and stop the "+
				"server first; force does not help", old.ID)
		case !forced && n.isReachable(old):
			return withReason(ErrChangeUnsafe, "server %d still runs on the store that is to be replaced; stop it, "+
				"and repeat the command after an election timeout", old.ID)
		case !forced && n.wasJustElected():
			return n.justElectedError(fmt.Sprintf("it does not know yet whether server %d still runs on the store that is to be replaced", old.ID))
		}
	}
	// able reports whether a voter can count towards the new majority. A server that is not a voter yet counts if it is
	// reachable or has not been added yet, because the leader will wait for it to catch up.
	able := func(v Member) bool {
		if slices.ContainsFunc(m.Voters, v.sameIdentity) {
			return n.canReplicate(v)
		}
		return n.isReachable(v) || !slices.ContainsFunc(m.Members(), v.sameIdentity)
	}
	switch {
	case forced || n.hasMajority(w.Voters, able):
		return nil
	case n.wasJustElected():
		return n.justElectedError(n.describeMissingMajority(w.Voters, able))
	}
	return withReason(ErrChangeUnsafe, "%s; force the change only if these servers will never come back", n.describeMissingMajority(w.Voters, able))
}

// describeMissingMajority lists the new voters that prevent a majority, with the remedy for each.
func (n *Node) describeMissingMajority(voters []Member, able func(Member) bool) string {
	var why []string
	for _, v := range voters {
		if able(v) {
			continue
		}
		switch p := n.leadership.progressOf(v.ID, v.Store); {
		case p != nil && p.lostLog:
			why = append(why, fmt.Sprintf("server %d has lost data (replace its store)", v.ID))
		case n.isReachable(v):
			why = append(why, fmt.Sprintf("server %d is installing a snapshot (wait until it finishes)", v.ID))
		case n.wasJustElected():
			why = append(why, fmt.Sprintf("server %d has not answered yet", v.ID))
		default:
			why = append(why, fmt.Sprintf("server %d is unreachable (start it)", v.ID))
		}
	}
	return fmt.Sprintf("%d of the %d new voters must follow the leader, but %s", len(voters)/2+1, len(voters), strings.Join(why, ", "))
}

// wasJustElected reports whether this leader was elected so recently that healthy members may not have responded yet.
func (n *Node) wasJustElected() bool {
	return n.clock.now-n.leadership.electedAt < n.timeoutMax()
}

func (n *Node) hasMajority(voters []Member, ok func(Member) bool) bool {
	return quorum{voterSets: [2][]Member{voters}}.isReached(ok)
}

// isReachable reports whether a member has responded within the last election timeout.
func (n *Node) isReachable(m Member) bool {
	if n.isSelf(m) {
		return true
	}
	p := n.leadership.progressOf(m.ID, m.Store)
	if p == nil || !p.responded {
		return false
	}
	if p.lostLog {
		return false // The member counts toward no quorum, even if it still responds.
	}
	return n.clock.now-p.respondedAt < n.silenceTimeout(p)
}

// canReplicate reports whether a member is reachable and can receive log entries. A member that must install a snapshot
// first cannot help to commit anything until it has finished.
func (n *Node) canReplicate(m Member) bool {
	if n.isSelf(m) {
		return true
	}
	return n.isReachable(m) && n.leadership.progressOf(m.ID, m.Store).state != ProgressSnapshot
}
