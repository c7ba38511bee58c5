package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/raft"
)

func TestElectionTableNamesVotersWithANewerLog(t *testing.T) {
	var members raft.Membership
	for id := raft.ServerID(1); id <= 4; id++ {
		members.Voters = append(members.Voters, raft.Member{ID: id, Store: raft.StoreID{byte(id)}})
	}
	says := func(id raft.ServerID, term raft.Term, next raft.Index, election string) inspect.Answer {
		return inspect.Answer{ID: id, Status: client.Status{Server: id, Store: raft.StoreID{byte(id)}, Groups: []client.GroupStatus{{
			Group: raft.DefaultGroup, Born: true, LastTerm: term, Next: next, Election: election, Membership: raft.MembershipAt{Membership: members},
		}}}}
	}
	answers := []inspect.Answer{
		says(1, 3, 9, "asks for votes: server 2 refused"), says(2, 4, 7, "starts an election if no leader appears"),
		{ID: 3, Err: errors.New("refused")},
		says(4, 0, 9, ""), // an old version
	}
	text, err := captureOutput(t, &cobra.Command{RunE: func(*cobra.Command, []string) error { return printElections(answers, raft.DefaultGroup) }})
	require.NoError(t, err)
	require.Equal(t, `
SERVER  LAST TERM  LAST ENTRY  ELECTION
1       3          8           asks for votes: server 2 refused; cannot get the vote of server 2, whose log is newer
2       4          6           starts an election if no leader appears
3       -          -           does not answer
4       0          8           not reported by this version
a leader needs the votes of 3 of 4 servers; available: [1 2 4]
`, text)
}

// Each leader in turn has stopped at the same entry.
func TestStatusOfReplicasThatHaveAllStopped(t *testing.T) {
	voters := []raft.Member{{ID: 1, Store: raft.StoreID{1}}, {ID: 2, Store: raft.StoreID{2}}}
	var answers []inspect.Answer
	for _, m := range voters {
		a := inspect.Answer{ID: m.ID, Status: client.Status{Server: m.ID, Store: m.Store, Groups: []client.GroupStatus{{
			Group: raft.DefaultGroup, Role: raft.RoleFollower.String(), Term: raft.Term(m.ID), Born: true,
			Membership: raft.MembershipAt{Membership: raft.Membership{Voters: voters}},
		}}}}
		g := &a.Status.Groups[0]
		g.LastTerm, g.Next, g.Fenced = g.Term, 9, "Traceback:\n\tline 29\r\nValueError: bad"
		answers = append(answers, a)
	}
	require.Empty(t, inspect.FindConflicts(answers))
	view := newStatusView(answers, nil)
	text, err := captureOutput(t, &cobra.Command{RunE: func(*cobra.Command, []string) error {
		return errors.Join(view.print(), printElections(answers, raft.DefaultGroup))
	}})
	require.NoError(t, err)
	require.Equal(t, 2, strings.Count(text, "  stopped: Traceback: line 29 ValueError: bad\n"), text)
	require.Equal(t, 2, strings.Count(text, "  starts no election: it has stopped after a failure\n"), text)
	require.NotContains(t, text, " follower  ")
	require.Equal(t, "stopped", view.Servers[0].Groups[0].Role)
	require.Contains(t, view.Servers[0].Groups[0].Stopped, "\n\tline 29", "JSON keeps the lines")
}
