package main

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// Scripts rely on these JSON names. New names may be added, but none may be changed or removed.
func TestJSONForScriptsKeepsItsNames(t *testing.T) {
	t.Parallel()
	for want, value := range map[string]any{
		`{"servers":[{"id":1,"address":"a:1","error":"","store":"s","version":"v","stopping":true,"groups":[{"group":1,"role":"leader","term":2,"leader":1,"first":3,"next":9,"commit":8,"applied":7,"bootstrapped":true,"removed":true,"stopped":"why","notes":["n"]}]}]}`: statusView{Servers: []serverView{{
			ID: 1, Address: "a:1", Store: "s", Version: "v", Stopping: true, Groups: []groupView{{Group: 1, Role: "leader", Term: 2, Leader: 1, First: 3, Next: 9, Commit: 8, Applied: 7, Born: true, Removed: true, Stopped: "why", Notes: []string{"n"}}},
		}}},
		`{"index":5,"stage":"settled","leader":1,"members":[{"id":1,"role":"voter","address":"a:1","store":"s","state":"leader"}]}`: memberTable{
			Index: 5, Stage: "settled", Leader: 1, Members: []memberRow{{ID: 1, Role: "voter", Address: "a:1", Store: "s", State: "leader"}},
		},
		`[{"id":1,"role":"follower","applied":7}]`: []inspect.ReadyMember{{ID: 1, Role: "follower", Applied: 7}},
		`{"leader":1,"term":2,"address":"a:1"}`:    leaderView{Leader: 1, Term: 2, Address: "a:1"},
		`{"servers":[]}`:                           newStatusView(nil, nil),
		`{"servers":[{"id":1,"address":"a:1","error":"refused","store":"","version":"","stopping":false,"groups":[]}]}`: newStatusView([]inspect.Answer{{ID: 1, Address: "a:1", Err: errRefused{}}}, nil),
	} {
		got, err := json.Marshal(value)
		require.NoError(t, err)
		require.JSONEq(t, want, string(got))
	}
}

type errRefused struct{}

func (errRefused) Error() string { return "refused" }

func TestStatusJSONListsRunningAndStoppedServers(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	down := c.followers()[0]
	c.nodes[down].kill()
	var view statusView
	require.NoError(t, json.Unmarshal([]byte(oarlock(t, "status", c.path, "--json").succeeds(t)), &view))
	require.Len(t, view.Servers, 3)
	for _, s := range view.Servers {
		if s.ID == down {
			require.Contains(t, s.Error, "connection refused")
			require.Empty(t, s.Groups)
			continue
		}
		require.Empty(t, s.Error)
		require.Equal(t, raft.DefaultGroup, s.Groups[0].Group)
		require.Equal(t, []string{}, s.Groups[0].Notes, "an empty list, not null")
		require.NotZero(t, s.Groups[0].Leader)
	}
	oarlock(t, "status", newTestCluster(t, 1).path, "--json").fails(t, exitFailed, "no server of ")
}
