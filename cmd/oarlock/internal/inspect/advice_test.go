package inspect

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

func TestFailureWithoutALeaderPointsToTheCommandThatStoppedTheServers(t *testing.T) {
	running, stopped := newAnswer(1, 1, raft.RoleFollower, 1, 0), newAnswer(2, 2, raft.RoleFollower, 1, 0)
	stopped.Status.Groups[0].Fenced = "apply entries 8 to 8: panic"
	for want, other := range map[string]Answer{"servers [2] have stopped": stopped, "servers [2] do not answer": {ID: 2, Err: errors.New("refused")}} {
		answers := []Answer{running, other}
		err := Cluster{Config: config.Default()}.Failure(Observation{Listed: answers, All: answers}, 0)
		require.ErrorContains(t, err, want)
		require.ErrorContains(t, err, "oarlock log dump")
	}
}

func TestFailureWithoutAMajorityNamesRecoverOnlyIfAServerHasAStore(t *testing.T) {
	running, waiting := newAnswer(1, 1, raft.RoleFollower, 1, 0), Answer{ID: 2, Waiting: true}
	silent := Answer{ID: 3, Err: errors.New("refused")}
	require.Contains(t, noLeaderAdvice([]Answer{running, waiting}), "oarlock recover DATA_DIR")
	require.Regexp(t, "a shorter list removes no member.*oarlock recover DATA_DIR", noLeaderAdvice([]Answer{running, silent}))
	require.NotContains(t, noLeaderAdvice([]Answer{waiting, silent}), "recover", "this may be a first start")
}

func TestServerOfAListIsNotToldToRunJoin(t *testing.T) {
	recorded := raft.Member{ID: 2, Store: raft.StoreID{2}}
	old := newAnswer(2, 3, raft.RoleFollower, 1, 0)
	old.FromList = true
	note := FindConflicts([]Answer{newAnswer(1, 1, raft.RoleLeader, 1, 9, recorded), old})[ReplicaKey{2, raft.DefaultGroup}][0]
	require.Contains(t, note, `replace_store = "`+recorded.Store.String())
	require.NotContains(t, note, "oarlock join")
}
