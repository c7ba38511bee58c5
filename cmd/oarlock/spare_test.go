package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// loadShards writes new keys until stop is called, which returns the acknowledged ones. Each key is its own value.
func loadShards(ctx context.Context, t *testing.T, set *client.Shards) (stop func() []string) {
	const writers = 4
	done, written := make(chan struct{}), make([][]string, writers)
	var running sync.WaitGroup
	for w := range writers {
		running.Go(func() {
			for i := 0; ; i++ {
				key := fmt.Sprintf("%d/%d", w, i)
				if _, err := set.For(key).Propose(ctx, kv.Put([]byte(key), []byte(key))); err != nil {
					t.Errorf("write %s: %v", key, err)
					return
				}
				written[w] = append(written[w], key)
				select {
				case <-done:
					return
				case <-time.After(20 * time.Millisecond):
				}
			}
		})
	}
	stop = sync.OnceValue(func() []string {
		close(done)
		running.Wait()
		return slices.Concat(written...)
	})
	t.Cleanup(func() { stop() })
	return stop
}

// checkVoters asks a group's leader, not the catalog, whether the group has its full number of voters without one server.
func checkVoters(ctx context.Context, t *testing.T, group *client.Client, count int, without raft.ServerID) error {
	at, err := group.Members(ctx)
	require.NoError(t, err)
	m := at.Membership
	require.Len(t, m.Voters, count)
	if m.Changing() || slices.ContainsFunc(m.Voters, func(v raft.Member) bool { return v.ID == without }) {
		return fmt.Errorf("the members are %+v", m)
	}
	return nil
}

func TestClusterReplacesAKilledServerUnderLoadAndTakesItBackAsALearner(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 5, func(conf *config.Config) { conf.Timing.ReplaceAfter = 10 * time.Second })
	oarlock(t, "join", c.path, "5", "--spare").fails(t, exitUsage, "add `spare = true`")
	oarlock(t, "join", c.path, "6", "--spare", "--address", testcluster.Address(t)).succeeds(t)
	c.start(6)
	status := func(pattern ...string) {
		eventually(t, fmt.Sprintf("the status shows %q", pattern), func() error {
			result := c.admin("status")
			shown := result.stdout + result.stderr
			if slices.ContainsFunc(pattern, func(text string) bool { return !strings.Contains(shown, text) }) {
				return errors.New(shown)
			}
			return nil
		})
	}
	status("not a member yet", "MARK", "spare")
	require.Regexp(t, `6 +learner`, c.admin("member add", "6").succeeds(t))
	ctx, cluster := testcluster.Context(t), c.connect()
	set, err := cluster.CreateShards(ctx, "users", client.ShardOptions{Kind: "kv", Count: 32})
	require.NoError(t, err)
	c.admin("balance").succeeds(t)
	stop := loadShards(ctx, t, set)

	dead := c.leader()
	require.NotEmpty(t, c.listedShards("--server", formatID(dead)))
	c.nodes[dead].kill()
	votesHaveMoved := func() error {
		return errors.Join(checkVoters(ctx, t, cluster.Group(raft.DefaultGroup), 5, dead), checkVoters(ctx, t, cluster.Group(catalog.Group), 5, dead))
	}
	eventually(t, "every group has its voters again", func() error {
		err := votesHaveMoved()
		for _, shard := range set.All() {
			err = errors.Join(err, checkVoters(ctx, t, shard, 3, dead))
		}
		return err
	})
	status("no spare is left")

	c.start(dead)
	eventually(t, "the returned server gets shards", func() error {
		if !slices.ContainsFunc(c.listedShards(), func(s shardRow) bool { return slices.Contains(s.Servers, dead) }) {
			return errors.New("it has none")
		}
		return nil
	})
	c.admin("balance").succeeds(t)
	require.NoError(t, votesHaveMoved())
	keys := stop()
	require.NotEmpty(t, keys)
	for _, key := range keys {
		result, err := set.For(key).Query(ctx, kv.Get([]byte(key)))
		require.NoError(t, err)
		value, _, err := kv.DecodeGet(result)
		require.NoError(t, err)
		require.Equal(t, key, string(value))
	}
	require.Contains(t, c.admin("verify").succeeds(t), "32 shards of users: all replicas agree")

	c.admin("member promote", formatID(dead), "demote", "6").succeeds(t)
	eventually(t, "the spare is ready again", func() error {
		if shown := c.admin("status", "--json").stdout; !strings.Contains(shown, `"spares_ready"`) {
			return errors.New(shown)
		}
		return nil
	})
}
