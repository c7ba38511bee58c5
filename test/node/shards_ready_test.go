package oarlock_test

import (
	"errors"
	"os"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

func TestReplacedStoreIsNotReadyBeforeItsShardsHaveIt(t *testing.T) {
	slowtest.Mark(t)
	var refuses atomic.Bool
	c := newListedCluster(t, 3)
	c.change = func(o *oarlock.Options) {
		o.ReplaceDisk = true
		o.Kinds = map[string]oarlock.Kind{"words": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) {
			if refuses.Load() {
				return nil, errors.New("not now")
			}
			return wordsModel().New(), nil
		}}}
	}
	c.run(1, 2, 3)
	require.NoError(t, c.Nodes[1].WaitReady(c.ctx))
	_, err := c.Nodes[1].CreateShards(c.ctx, "users", oarlock.ShardOptions{Kind: "words", Count: 1})
	require.NoError(t, err)
	c.Stop(3)
	require.NoError(t, os.RemoveAll(c.Dir(3)))
	refuses.Store(true)
	c.run(3)
	check := func() error { return new(health.Probe).Check(c.ctx, c.Nodes[3].Server()) }
	testcluster.Wait(t, "only the shard is missing", func() bool {
		err := check()
		require.Error(t, err)
		return err.Error() == `shard 0 of "users" still has this server's lost store as a member`
	})
	refuses.Store(false)
	testcluster.Retry(t, "the server is ready", check)
}

func TestStoreThatAStoppedShardCannotTakeIsRefusedAndGetsReadyWithThatShard(t *testing.T) {
	slowtest.Mark(t)
	var secondRefuses atomic.Bool
	c := newListedCluster(t, 3)
	c.change = func(o *oarlock.Options) {
		isSecond := o.ID == 2
		o.ReplaceDisk = true
		o.Kinds = map[string]oarlock.Kind{"words": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) {
			if isSecond && secondRefuses.Load() {
				return nil, errors.New("not now")
			}
			return wordsModel().New(), nil
		}}}
	}
	c.run(1, 2, 3)
	require.NoError(t, c.Nodes[1].WaitReady(c.ctx))
	_, err := c.Nodes[1].CreateShards(c.ctx, "users", oarlock.ShardOptions{Kind: "words", Count: 1})
	require.NoError(t, err)
	c.Stop(2, 3)
	c.loseDisks(3)
	secondRefuses.Store(true)
	c.run(2, 3)
	store := raft.Member{ID: 3, Store: c.Nodes[3].Server().Status().Identity.Store, Address: c.Address(3)}
	replacement := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeReplace, Member: store}}}
	_, err = c.Nodes[1].Client().ChangeAllGroups(c.ctx, replacement, client.AllGroupsOptions{})
	require.ErrorContains(t, err, "no majority without the old store")
	secondRefuses.Store(false)
	testcluster.Retry(t, "the server is ready", func() error { return new(health.Probe).Check(c.ctx, c.Nodes[3].Server()) })
}
