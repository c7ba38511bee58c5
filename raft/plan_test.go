package raft

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// planOf returns the plan for a change, and checks that planning appended nothing.

func planOf(t *testing.T, p *scriptedCluster, c MembershipChange) MembershipPlan {
	before := p.h.node.terms.next
	plan, err := p.h.node.PlanMembership(p.now, c)
	require.NoError(t, err)
	p.h.endTurn()
	require.Equal(t, before, p.h.node.terms.next)
	return plan
}

func TestOnlyTheLeaderCanPlanAChange(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	_, err := p.h.node.PlanMembership(p.now, changeRequest(newChange(ChangeRemove, 3)))
	require.ErrorIs(t, err, ErrNotLeader)
}

// The planned stages must equal the memberships that the change then appends.
func TestPlanListsTheStagesThatTheChangeAppends(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	c := changeRequest(newChange(ChangeAddVoter, 4), newChange(ChangeDemote, 3))
	plan := planOf(t, p, c)
	require.NoError(t, plan.Refused)
	require.True(t, plan.Committed)
	require.Len(t, plan.Stages, 3)
	require.False(t, plan.Stages[0].Joint())
	require.True(t, plan.Stages[1].Joint())
	require.Equal(t, membersOf(1, 2, 4).Voters, plan.Stages[2].Voters)
	require.NoError(t, p.h.changeMembership(c))
	require.Equal(t, plan.Stages[0], p.h.node.membership())
	require.Equal(t, plan.Stages[1:], planOf(t, p, c).Stages, "of one that is open it is what is left")
	require.Equal(t, plan.Stages[1:], planOf(t, p, changeRequest(newChange(ChangeRemove, 2))).Stages)
	cancel := planOf(t, p, MembershipChange{Cancel: true})
	require.ErrorIs(t, cancel.Refused, ErrChangeEarly, "the entry is not committed")
}

// A change that is already made has no stages.
func TestPlanIsEmptyIfNothingWouldChange(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	for name, c := range map[string]MembershipChange{
		"a voter that is there": changeRequest(newChange(ChangeAddVoter, 3)), "nothing to cancel": {Cancel: true},
	} {
		plan := planOf(t, p, c)
		require.NoError(t, plan.Refused, name)
		require.Empty(t, plan.Stages, name)
	}
}

// The plan of a refused change has the reason, and also the stages if they can be computed.
func TestPlanOfARefusedChangeIncludesTheReason(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2)
	p.respondFor(electionTimeout, 2)
	plan := planOf(t, p, changeRequest(newChange(ChangeRemove, 2)))
	require.ErrorIs(t, plan.Refused, ErrChangeUnsafe)
	require.Len(t, plan.Stages, 3)
	require.Equal(t, [3]int{0, -1, -1}, [3]int{plan.Before, plan.During, plan.After})
	plan = planOf(t, p, changeRequest(newChange(ChangePromote, 9)))
	require.ErrorIs(t, plan.Refused, ErrChange)
	require.Empty(t, plan.Stages)
}

// The plan reports the fault tolerance before, during and after the change. In the joint phase, the weaker voter set
// decides.
func TestPlanReportsHowManyVotersMayFail(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2, 3)
	for _, c := range []struct {
		change MembershipChange
		spare  [3]int
	}{
		{changeRequest(newChange(ChangeAddVoter, 4)), [3]int{1, 1, 1}},
		{changeRequest(newChange(ChangeAddVoter, 4), newChange(ChangeAddVoter, 5)), [3]int{1, 1, 2}},
		{changeRequest(newChange(ChangeRemove, 3)), [3]int{1, 0, 0}},
		{changeRequest(newChange(ChangeRemove, 3), newChange(ChangeRemove, 2)), [3]int{1, 0, 0}},
		{changeRequest(newChange(ChangeAddLearner, 4)), [3]int{1, 1, 1}},
	} {
		plan := planOf(t, p, c.change)
		require.NoError(t, plan.Refused)
		require.Equal(t, c.spare, [3]int{plan.Before, plan.During, plan.After}, "%v", c.change)
	}
}

// Every current or future member appears once for each pair of id and store.
func TestPlanNamesEveryMember(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2)
	p.respondFor(electionTimeout, 2)
	plan := planOf(t, p, changeRequest(Change{Kind: ChangeReplace, Member: Member{ID: 3, Store: storeOf(3, 2)}}, newChange(ChangeAddLearner, 4)))
	require.NoError(t, plan.Refused)
	type row struct {
		id                                ServerID
		store                             StoreID
		votes, willVote, willLearn, heard bool
	}
	var rows []row
	for _, m := range plan.Members {
		require.False(t, m.Learns)
		rows = append(rows, row{m.Member.ID, m.Member.Store, m.Votes, m.WillVote, m.WillLearn, m.Heard})
	}
	require.Equal(t, []row{
		{1, storeOf(1, 1), true, true, false, true},
		{2, storeOf(2, 1), true, true, false, true},
		{3, storeOf(3, 1), true, false, false, false},
		{3, storeOf(3, 2), false, true, false, false},
		{4, storeOf(4, 1), false, false, true, false},
	}, rows)
}
