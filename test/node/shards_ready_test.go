package oarlock_test

import (
	"errors"
	"os"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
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
