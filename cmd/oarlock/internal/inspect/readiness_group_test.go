package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// healthyAnswers describes group 7 with three voters of one build. Server 1 leads.
func healthyAnswers() (answers []Answer) {
	var m raft.Membership
	var progress []client.Progress
	for id := raft.ServerID(1); id <= 3; id++ {
		m.Voters = append(m.Voters, raft.Member{ID: id, Store: raft.StoreID{byte(id)}})
		progress = append(progress, client.Progress{ID: id, Store: raft.StoreID{byte(id)}})
	}
	for _, v := range m.Voters {
		g := client.GroupStatus{Group: 7, Role: "follower", Term: 2, Leader: 1, Born: true, Membership: raft.MembershipAt{Membership: m}}
		g.Checks.Build = 1
		answers = append(answers, Answer{ID: v.ID, Status: client.Status{Server: v.ID, Store: v.Store, Groups: []client.GroupStatus{g}}})
	}
	answers[0].Status.Groups[0].Role, answers[0].Status.Groups[0].Progress = "leader", progress[1:]
	return answers
}

func TestRolloutWaitsForANewLinkButFailsOnlyForALastingOne(t *testing.T) {
	r := Readiness{Cluster: Cluster{Config: config.Default()}}
	withLink := func(age time.Duration) []Answer {
		answers := healthyAnswers()
		answers[1].Status.BrokenLinks = []wire.BrokenLink{{Server: 3, Age: time.Hour}}
		answers[2].Status.BrokenLinks = []wire.BrokenLink{{Server: 2, Age: age}}
		return answers
	}
	require.Empty(t, r.obstaclesOfGroups(withLink(time.Second)))
	why := r.obstaclesOfGroups(withLink(time.Minute))[7]
	require.ErrorContains(t, why, "server 2 has no connection with another running voter (servers [3])")
	require.False(t, why.permanent)

	r.patientUntil = time.Now().Add(time.Hour)
	require.Len(t, r.obstaclesOfGroups(withLink(time.Second)), 1)
	require.Empty(t, r.obstaclesOfGroups(healthyAnswers()))
}

func TestRolloutStopsOnlyWhileBuildsDiffer(t *testing.T) {
	r, answers := Readiness{Cluster: Cluster{Config: config.Default()}}, healthyAnswers()
	answers[2].Status.Groups[0].Checks.Build = 2
	require.Empty(t, r.obstaclesOfGroups(answers))

	answers[0].Status.Groups[0].Checks.Differences = []wire.Difference{
		{Kind: wire.DifferenceState, Servers: []raft.ServerID{3}, Others: []raft.ServerID{1, 2}},
	}
	require.Empty(t, r.obstaclesOfGroups(answers), "the new build may be the cure for an older difference")

	answers[0].Status.Groups[0].Checks.Differences[0].AcrossBuilds = true
	why := r.obstaclesOfGroups(answers)[7]
	require.Regexp(t, `servers \[3\] and servers \[1 2\] run different builds.*finish going back`, why.Error())
	require.True(t, why.permanent)

	answers[2].Status.Groups[0].Checks.Build = 1
	require.Empty(t, r.obstaclesOfGroups(answers))
}

func TestRolloutStopsIfAnUnconfirmedReplayDiffersWithinTheNewBuild(t *testing.T) {
	r, answers := Readiness{Cluster: Cluster{Config: config.Default()}}, healthyAnswers()
	checks := func(id int) *wire.CheckStatus { return &answers[id-1].Status.Groups[0].Checks }
	checks(3).Build = 2
	checks(1).Differences = []wire.Difference{{Kind: wire.DifferenceState, Servers: []raft.ServerID{1, 2}}}
	require.Empty(t, r.obstaclesOfGroups(answers), "no replay explains the difference")

	checks(2).ReplayUnchecked = "entries 44 to 47"
	why := r.obstaclesOfGroups(answers)[7]
	require.ErrorContains(t, why, "server 2 has changed its state")
	require.True(t, why.permanent)

	checks(3).Build = 1
	require.Empty(t, r.obstaclesOfGroups(answers), "no rollout is left to stop")

	checks(3).Build = 2
	checks(1).Differences[0].Servers = []raft.ServerID{1, 2, 3}
	require.Empty(t, r.obstaclesOfGroups(answers), "the new build may be the cure")
}
