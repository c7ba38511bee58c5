package raft

import (
	"cmp"
	"slices"
	"time"
)

// MembershipPlan describes what a membership change would do.
type MembershipPlan struct {
	From      MembershipAt
	Committed bool // From is known to be committed
	// Stages are the memberships that the change would append, in order. The last one is the result. Empty if there is
	// nothing to change.
	Stages []Membership
	// Members are all servers in From or in one of the stages, sorted by id.
	Members []PlanMember
	// Before, During and After are how many more voter failures the group can tolerate: now, in the weakest stage of
	// the change, and after the change. A value of -1 means that the group is one reachable voter short of a majority.
	// New members count as reachable, because the change waits for them before they vote.
	Before, During, After int
	// Refused is the error that ChangeMembership would return now. It is nil if the change would begin, or if there is
	// nothing to change.
	Refused error
}

// PlanMember is one server in a MembershipPlan.
type PlanMember struct {
	Member              Member
	Votes, Learns       bool // These fields give the server's role before the change.
	WillVote, WillLearn bool // These fields give the server's role after the change.
	Heard               bool // Heard is true if the server has responded within an election timeout.
	Silent              time.Duration
	// Behind is the number of entries that the server is known to lack. It is zero if the server does not receive the
	// log yet. Until the server has acknowledged an entry, only the entries in the leader's log count.
	Behind Index
}

// PlanMembership returns what ChangeMembership would do with the same argument at the same moment. Only a leader can
// answer. Errors: ErrNotLeader, ErrFault.
func (n *Node) PlanMembership(now time.Duration, c MembershipChange) (MembershipPlan, error) {
	switch {
	case !n.beginInput(now):
		return MembershipPlan{}, ErrFault
	case !n.acceptsRequests():
		return MembershipPlan{}, ErrNotLeader
	}
	at := n.memberships[len(n.memberships)-1]
	m := at.Membership
	plan := MembershipPlan{From: MembershipAt{Index: at.Index, Membership: m.Clone()}, Committed: at.Index <= n.commit}
	wanted, err := n.validateChange(c)
	plan.Refused = err
	end := m
	switch {
	case err == nil && c.Cancel:
		if m.Changing() {
			end = m.withoutChange()
			plan.Stages = []Membership{end}
		}
	case m.Changing(): // The plan shows the rest of the change in progress.
		plan.Stages = m.remainingStages()
		end = m.finalStage()
	case err == nil && wanted.IsZero(): // The change is already made.
	default:
		if wanted.IsZero() { // The change was refused. The plan still shows its stages if they can be computed.
			if wanted, err = m.After(c.Changes); err != nil {
				break
			}
		}
		first := m.firstStage(wanted)
		plan.Stages = append([]Membership{first}, first.remainingStages()...)
		end = wanted
	}
	n.addMembersToPlan(&plan, end)
	plan.Before, plan.After = n.faultTolerance(m, m), n.faultTolerance(end, m)
	plan.During = plan.Before
	for _, s := range plan.Stages {
		plan.During = min(plan.During, n.faultTolerance(s, m))
	}
	return plan, nil
}

// remainingStages returns the membership entries that follow m in the current change.
func (m Membership) remainingStages() []Membership {
	switch {
	case m.Joint():
		return []Membership{m.finalStage()}
	case m.Changing():
		j := m.jointStage()
		return []Membership{j, j.finalStage()}
	}
	return nil
}

func (n *Node) addMembersToPlan(plan *MembershipPlan, end Membership) {
	all := plan.From.Membership.Members()
	for _, s := range plan.Stages {
		for _, member := range s.Members() {
			if !slices.ContainsFunc(all, member.sameIdentity) {
				all = append(all, member)
			}
		}
	}
	slices.SortStableFunc(all, byID)
	for _, member := range all {
		is := func(list []Member) bool { return slices.ContainsFunc(list, member.sameIdentity) }
		p := PlanMember{
			Member: member, Heard: n.isReachable(member), Silent: Never,
			Votes: plan.From.Membership.IsVoter(member.ID, member.Store), Learns: is(plan.From.Membership.Learners),
			WillVote: is(end.Voters), WillLearn: is(end.Learners),
		}
		if n.isSelf(member) {
			p.Silent = 0
		} else if q := n.leadership.progressOf(member.ID, member.Store); q != nil {
			if q.responded {
				p.Silent = n.clock.now - q.respondedAt
			}
			// If the member has acknowledged nothing, count from the log's first index, which is far above 1 in a restored group.
			has := cmp.Or(q.match, n.terms.first-1)
			p.Behind = max(n.sendLimit(q)-1, has) - has
		}
		plan.Members = append(plan.Members, p)
	}
}

// faultTolerance returns how many more voters of m can fail without the loss of a quorum. The second argument is the
// current membership. Servers outside it count as reachable, because the leader has not contacted them yet.
func (n *Node) faultTolerance(m, now Membership) int {
	least := 0
	for k, half := range quorumOf(m).voterSets {
		if len(half) == 0 {
			continue
		}
		heard := 0
		for _, v := range half {
			if n.isReachable(v) || !slices.ContainsFunc(now.Members(), v.sameIdentity) {
				heard++
			}
		}
		if s := heard - (len(half)/2 + 1); k == 0 || s < least {
			least = s
		}
	}
	return least
}
