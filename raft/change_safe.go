package raft

import (
	"fmt"
	"slices"
	"strings"
)

// What a change is refused for, in words that name the cause and the way out of it.

// tooEarly says why nothing may be begun yet.
func (n *Node) tooEarly(at MembershipAt) error {
	if !n.ownTermCommitted() {
		return because(ErrChangeEarly, "a majority has not confirmed the leader in term %d yet", n.hard.Term)
	}
	return because(ErrChangeEarly, "a majority has not saved the membership of entry %d yet", at.Index)
}

// newSays says what a leader that was elected just now waits for.
func (n *Node) newSays(what string) error {
	return because(ErrChangeEarly, "it has just been elected; %s", what)
}

// mayChange refuses what could stop the group.
func (n *Node) mayChange(m, w Membership, forced bool) error {
	for _, old := range m.Voters {
		now, ok := w.Member(old.ID)
		if !ok || now.Store == old.Store {
			continue
		}
		switch {
		case n.isMe(old):
			return because(ErrChangeUnsafe, "server %d is the leader, so its disk is not lost; to replace its store, transfer leadership and stop the "+
				"server first; force does not help", old.ID)
		case !forced && n.hears(old):
			return because(ErrChangeUnsafe, "server %d still runs on the store that is to be replaced; stop it, "+
				"and repeat the command after an election timeout", old.ID)
		case !forced && n.isNew():
			return n.newSays(fmt.Sprintf("it does not know yet whether server %d still runs on the store that is to be replaced", old.ID))
		}
	}
	able := func(v Member) bool { // who does not vote yet is waited for
		return n.follows(v) || !slices.ContainsFunc(m.Voters, v.same) && (n.hears(v) || !slices.ContainsFunc(m.Members(), v.same))
	}
	switch {
	case forced || n.majorityOf(w.Voters, able):
		return nil
	case n.isNew():
		return n.newSays(n.lacking(w.Voters, able))
	}
	return because(ErrChangeUnsafe, "%s; force the change only if these servers will never come back", n.lacking(w.Voters, able))
}

// lacking says, where no majority of new voters is able, which of them are not, and what helps each.
func (n *Node) lacking(voters []Member, able func(Member) bool) string {
	var why []string
	for _, v := range voters {
		if able(v) {
			continue
		}
		switch p := n.lead.of(v.ID, v.Store); {
		case p != nil && p.lost:
			why = append(why, fmt.Sprintf("server %d has lost data (replace its store)", v.ID))
		case n.hears(v):
			why = append(why, fmt.Sprintf("server %d is installing a snapshot (wait until it finishes)", v.ID))
		case n.isNew():
			why = append(why, fmt.Sprintf("server %d has not answered yet", v.ID))
		default:
			why = append(why, fmt.Sprintf("server %d is unreachable (start it)", v.ID))
		}
	}
	return fmt.Sprintf("%d of the %d new voters must follow the leader, but %s", len(voters)/2+1, len(voters), strings.Join(why, ", "))
}

// isNew reports whether this leader was elected so lately that who has not answered yet may be well.
func (n *Node) isNew() bool { return n.clock.now-n.lead.electedAt < n.config.ElectionTimeoutMax }

func (n *Node) majorityOf(voters []Member, ok func(Member) bool) bool {
	return quorum{halves: [2][]Member{voters}}.reached(ok)
}

// hears reports whether a member has answered within the last election timeout.
func (n *Node) hears(m Member) bool {
	if n.isMe(m) {
		return true
	}
	p := n.lead.of(m.ID, m.Store)
	return p != nil && p.heard && !p.lost && n.clock.now-p.heardAt < n.config.ElectionTimeoutMax
}

// follows reports whether a member answers and is not so far behind that it has to install a snapshot first: until it has, nothing
// that needs it can be committed.
func (n *Node) follows(m Member) bool {
	if n.isMe(m) {
		return true
	}
	return n.hears(m) && n.lead.of(m.ID, m.Store).state != ProgressSnapshot
}
