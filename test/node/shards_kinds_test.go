package oarlock_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// awaitProblem waits until a server reports a problem with the text, or until it no longer does.
func (c *shardCluster) awaitProblem(id oarlock.ServerID, text string, reported bool) {
	c.t.Helper()
	testcluster.Wait(c.t, fmt.Sprintf("server %d reports %q: %t", id, text, reported), func() bool {
		return slices.ContainsFunc(c.Nodes[id].Status().Problems, func(p string) bool { return strings.Contains(p, text) }) == reported
	})
}

func TestKindThatReturnsAStateMachineInUseIsAProblem(t *testing.T) {
	t.Parallel()
	for _, user := range []string{"a shard", "a shard through a wrapper", "group 1"} {
		t.Run(user, func(t *testing.T) {
			t.Parallel()
			var fixed atomic.Bool
			c := newShardCluster(t, 1, func(o *oarlock.Options) {
				shared := o.Machine
				switch user {
				case "a shard":
					shared = &counter{}
				case "a shard through a wrapper":
					shared = struct{ *counter }{&counter{}}
				}
				o.Kinds["words"] = oarlock.Kind{New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) {
					if fixed.Load() {
						return &counter{}, nil
					}
					return shared, nil
				}}
			})
			created := make(chan error, 1)
			go func() {
				_, err := c.Any().CreateShards(c.ctx, "users", oarlock.ShardOptions{Kind: "words", Count: 2})
				created <- err
			}()
			c.awaitProblem(1, `the kind "words" returned a state machine that another group uses`, true)
			fixed.Store(true)
			require.NoError(t, <-created)
		})
	}
}

func TestServerReportsAMissingKindWhileASetNeedsIt(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const problem = `the set "users" needs this server for its 3 replicas, but this program has not registered the kind "words"`
	c := newShardCluster(t, 2, func(o *oarlock.Options) {
		if o.ID == 3 {
			o.Kinds = nil
		}
	})
	c.create("users", 1)
	c.join(3)
	c.awaitProblem(3, problem, true)
	c.join(4)
	c.awaitProblem(3, problem, false)
}

func TestErrorOfAMisspelledKindListsTheKinds(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 1, nil)
	_, err := c.Any().CreateShards(c.ctx, "users", oarlock.ShardOptions{Kind: "word"})
	require.ErrorContains(t, err, `no server has registered the kind "word"; server 1 has the kinds ["words"]`)
}
