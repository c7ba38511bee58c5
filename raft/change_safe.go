package raft

import (
	"fmt"
	"slices"
	"strings"
)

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
	// A future voter counts as able if it is reachable or not a member yet, because the leader waits for it to catch
	// up.
	able := func(v Member) bool {
		return n.canReplicate(v) || !slices.ContainsFunc(m.Voters, v.sameIdentity) && (n.isReachable(v) || !slices.ContainsFunc(m.Members(), v.sameIdentity))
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
	return n.clock.now-n.leadership.electedAt < n.config.ElectionTimeoutMax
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
	return p != nil && p.responded && !p.lostLog && n.clock.now-p.respondedAt < n.config.ElectionTimeoutMax
}

// canReplicate reports whether a member is reachable and can receive log entries. A member that must install a snapshot
// first cannot help to commit anything until it has finished.
func (n *Node) canReplicate(m Member) bool {
	if n.isSelf(m) {
		return true
	}
	return n.isReachable(m) && n.leadership.progressOf(m.ID, m.Store).state != ProgressSnapshot
}
