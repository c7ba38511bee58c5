package servertest_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func shardedOptions(newShard func() statemachine.StateMachine) servertest.Options {
	kind := statemachine.Kind{New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return newShard(), nil }}
	return servertest.Options{
		Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
		Kinds:   func(raft.ServerID) map[string]statemachine.Kind { return map[string]statemachine.Kind{"kv": kind} },
	}
}

func TestShardsKeepTheirDataWhenServersCrashAndJoin(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		c := servertest.Start(t, shardedOptions(func() statemachine.StateMachine { return kv.New() }))
		set, err := c.Client().CreateShards(ctx, "users", client.ShardOptions{Kind: "kv", Count: 8})
		require.NoError(t, err)
		stored := make(map[string][]byte)
		for i := range 16 {
			key := fmt.Sprint("key ", i)
			_, err := set.For(key).Propose(ctx, kv.Put([]byte(key), []byte(key)))
			require.NoError(t, err)
			stored[key], err = set.For(key).Query(ctx, kv.Get([]byte(key)))
			require.NoError(t, err)
		}
		require.NoError(t, c.Crash(1))
		require.NoError(t, c.Settle(ctx))
		require.NoError(t, c.Start(1))

		added, err := c.Add()
		require.NoError(t, err)
		require.NoError(t, c.Start(added.ID))
		_, err = c.Client().Group(raft.DefaultGroup).ChangeMembership(ctx, raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddLearner, Member: added}}})
		require.NoError(t, err)
		require.NoError(t, c.Settle(ctx))
		for _, id := range c.IDs() {
			require.Equal(t, 2+6, c.Server(id).GroupCount(), "server %d has the default group, the catalog and its share", id)
		}
		for key, want := range stored {
			got, err := set.For(key).Query(ctx, kv.Get([]byte(key)))
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	})
}

type brokenShard struct{ statemachine.StateMachine }

func (brokenShard) Apply(statemachine.Entry) []byte { panic("broken shard") }

func TestPanicOfAShardIsAFailure(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		o := shardedOptions(func() statemachine.StateMachine { return brokenShard{kv.New()} })
		o.Servers, o.FailuresExpected = 1, true
		c := servertest.Start(t, o)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		set, err := c.Client().CreateShards(ctx, "users", client.ShardOptions{Kind: "kv", Count: 2})
		require.NoError(t, err)
		_, err = set.Shard(1).Propose(ctx, []byte("x"))
		require.Error(t, err)
		synctest.Wait()
		require.Len(t, c.Failures(), 1)
		require.ErrorContains(t, c.Failures()[0], "broken shard")
		require.ErrorContains(t, c.Settle(t.Context()), "broken shard")
	})
}

func TestTimeoutSaysThatShardsAreStillBeingCreated(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, shardedOptions(func() statemachine.StateMachine { return nil }))
		// A whole number of seconds ends at the same moment as a pause between two lookups.
		for range 8 {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			_, err := c.Client().CreateShards(ctx, "users", client.ShardOptions{Kind: "kv", Count: 1})
			cancel()
			require.ErrorContains(t, err, "still being created")
		}
	})
}
