package servertest_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// info returns what the catalog records of the first shard of the first set.
func (h *shardCluster) info() client.ShardInfo {
	sets, err := h.Client().ListShards(h.ctx)
	require.NoError(h.t, err)
	return sets[0].Shards[0]
}

func (h *shardCluster) join() raft.ServerID {
	added, err := h.Add()
	require.NoError(h.t, err)
	require.NoError(h.t, h.Start(added.ID))
	_, err = h.Client().ChangeMembership(h.ctx, raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddLearner, Member: added}}})
	require.NoError(h.t, err)
	return added.ID
}

// The catalog's voters are the first three servers, and the shard moves to three that the client does not know.
func TestShardIsFoundOnNewServersWhileTheCatalogHasNoLeader(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 3)
		group := h.create("users", 1).Shard(0).ChosenGroup()
		require.NoError(t, h.Client().PauseBalancing(h.ctx, true))
		c, _ := h.connect(client.Options{})
		set := h.open(c, "users")
		h.write(set.For("a"), "a", "1")
		for from := raft.ServerID(1); from <= 3; from++ {
			to := h.join()
			require.NoError(t, h.Settle(h.ctx))
			require.NoError(t, h.Client().MoveShard(h.ctx, group, from, to))
		}
		require.NoError(t, h.Stop(2))
		require.NoError(t, h.Stop(3))
		time.Sleep(5 * time.Second)
		h.write(set.For("a"), "a", "2")

		fresh, _ := h.connect(client.Options{})
		h.write(h.open(fresh, "users").For("a"), "a", "3")
		byID, _ := h.connect(client.Options{})
		h.write(byID.Group(group), "a", "4")
		ctx, cancel := context.WithTimeout(h.ctx, 10*time.Second)
		defer cancel()
		_, err := fresh.Shards(ctx, "other")
		require.ErrorIs(t, err, context.DeadlineExceeded, "only the catalog's leader can say that a set does not exist")
	})
}

func TestCallsWaitWhileAllServersOfAShardAreDown(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 4)
		shard := h.create("users", 1).Shard(0)
		require.NoError(t, h.Settle(h.ctx))
		byID, err := h.NewClient(client.Options{})
		require.NoError(t, err)
		servers := h.info().Servers
		for _, id := range servers {
			require.NoError(t, h.Crash(id))
		}
		errs := make(chan error, 3)
		for _, one := range []*client.Client{shard, byID.Group(shard.ChosenGroup())} {
			go func() { _, err := one.Propose(h.ctx, []byte("a")); errs <- err }()
		}
		go func() { _, err := byID.Shards(h.ctx, "users"); errs <- err }()
		time.Sleep(20 * time.Second)
		for _, id := range servers {
			require.NoError(t, h.Start(id))
		}
		for range cap(errs) {
			require.NoError(t, <-errs)
		}
		_, err = byID.Group(shard.ChosenGroup()+1).Query(h.ctx, []byte("a"))
		require.ErrorIs(t, err, client.ErrNoGroup)
	})
}

func TestSetThatIsCreatedAgainRepeatsNoFencingToken(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 3)
		var highest raft.Index
		for round := range 3 {
			shard := h.create("locks", 2).Shard(1)
			require.Len(t, h.info().Servers, 3, "a write must not depend on the server that has created the shard")
			h.write(shard, "a", "1")
			token := shard.Seen()
			require.Greater(t, token, highest)
			require.Equal(t, round > 0, token > 1<<40, "only a set that may replace a deleted one begins high")
			for item, err := range shard.Feed(h.ctx, 0, feed.Options{}) {
				require.NoError(t, err)
				require.Equal(t, uint64(token), item.Index)
				break
			}
			for range 20 {
				_, err := shard.Propose(h.ctx, []byte("b"))
				require.NoError(t, err)
			}
			highest = shard.Seen()
			require.NoError(t, h.Client().DeleteShards(h.ctx, "locks"))
			time.Sleep(time.Second) // The virtual clock would otherwise be slower than the log.
		}
	})
}

func TestCallsToADeletedSetFailEvenIfItsNameIsUsedAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 3)
		own := h.create("users", 2)
		c, wires := h.connect(client.Options{})
		old := h.open(c, "users")
		h.write(old.Shard(0), "a", "1")
		waited, lost := make(chan error), make(chan error)
		go func() { _, err := old.Shard(0).Query(h.ctx, []byte("await b")); waited <- err }()
		time.Sleep(time.Second)
		wires.each(0, func(w *wireConn) { w.dead.Store(true) })
		go func() { _, err := old.Shard(0).Propose(h.ctx, []byte("c")); lost <- err }()

		require.NoError(t, h.Client().DeleteShards(h.ctx, "users"))
		_, err := own.Shard(1).Propose(h.ctx, []byte("a"))
		require.ErrorIs(t, err, client.ErrNoShards)
		require.ErrorIs(t, h.Client().DeleteShards(h.ctx, "users"), client.ErrNoShards)
		h.create("users", 2)
		require.ErrorIs(t, <-waited, client.ErrNoShards)
		err = <-lost
		require.ErrorIs(t, err, client.ErrNoShards)
		require.Equal(t, wire.ClassUnknown, wire.ClassOf(err))
		_, err = old.Shard(1).Propose(h.ctx, []byte("a"))
		require.ErrorIs(t, err, client.ErrNoShards)
		require.Equal(t, wire.ClassUsage, wire.ClassOf(err))
		h.write(h.open(c, "users").Shard(0), "a", "1")
		require.PanicsWithValue(t, `oarlock: the set "users" has the shards 0 to 1, but not shard 2`, func() { old.Shard(2) })
	})
}

func TestOnlyCallsWithoutAnEffectFollowAShardIntoItsRecoveredGroup(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 5)
		h.create("users", 1)
		require.NoError(t, h.Settle(h.ctx))
		c, wires := h.connect(client.Options{})
		idle, _ := h.connect(client.Options{})
		set, idleSet, info := h.open(c, "users"), h.open(idle, "users"), h.info()
		h.write(set.For("a"), "a", "1")
		time.Sleep(time.Second)
		wires.each(0, func(w *wireConn) { w.dead.Store(true) })
		lost, waited := make(chan error), make(chan error)
		go func() { _, err := set.For("b").Propose(h.ctx, []byte("b")); lost <- err }()
		go func() { _, err := set.For("c").Query(h.ctx, []byte("await c")); waited <- err }()
		synctest.Wait()
		for _, id := range slices.DeleteFunc(info.Servers, func(id raft.ServerID) bool { return id == 1 })[:2] {
			require.NoError(t, h.Crash(id))
		}
		time.Sleep(20 * time.Second)
		recovery, err := h.Client().RecoverShard(h.ctx, info.Group, client.RecoverOptions{})
		require.NoError(t, err)

		h.write(idleSet.For("a"), "a", "2")
		require.Equal(t, recovery.New, idleSet.For("a").ChosenGroup())
		err = <-lost
		require.ErrorIs(t, err, client.ErrUnknown)
		require.ErrorContains(t, err, "a recovery has replaced")
		h.write(set.For("c"), "c", "1")
		require.NoError(t, <-waited)
		h.write(set.For("b"), "b", "1")
	})
}

func TestSeveralProgramsCreateTheFirstSetAtOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 3)
		var programs sync.WaitGroup
		groups, errs := make([]raft.GroupID, 6), make([]error, 6)
		for i := range groups {
			c, wires := h.connect(client.Options{Sessionless: i%2 == 0})
			wires.loseAnswerTo.Store(new([]string{"create", "upgrade", "nothing"}[i%3]))
			programs.Go(func() {
				time.Sleep(time.Duration(i) * 3 * time.Millisecond)
				var set *client.Shards
				if set, errs[i] = c.CreateShards(h.ctx, "users", client.ShardOptions{Kind: "counts", Count: 3}); errs[i] == nil {
					groups[i] = set.Shard(0).ChosenGroup()
				}
			})
		}
		programs.Wait()
		require.Equal(t, make([]error, 6), errs)
		require.Len(t, slices.Compact(groups), 1)
		for want, o := range map[error]client.ShardOptions{client.ErrShardsExist: {Kind: "counts"}, client.ErrMalformed: {Kind: "counts", Count: -1}} {
			_, err := h.Client().CreateShards(h.ctx, "users", o)
			require.ErrorIs(t, err, want)
			require.Equal(t, wire.ClassUsage, wire.ClassOf(err))
		}

		c, wires := h.connect(client.Options{Sessionless: true})
		wires.loseAnswerTo.Store(new("delete"))
		require.NoError(t, c.DeleteShards(h.ctx, "users"))
		require.Nil(t, wires.loseAnswerTo.Load())
		_, err := c.Shards(h.ctx, "users")
		require.ErrorIs(t, err, client.ErrNoShards)
	})
}

func TestClusterWithoutACatalogHasNoSets(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 3)
		_, err := h.Client().Group(catalog.Group).Query(h.ctx, []byte("a"))
		require.ErrorIs(t, err, client.ErrNoGroup)
		own := server.GroupOptions{ID: catalog.Group, StateMachine: h.newMachine(), Founders: []raft.Member{{ID: 2, Address: memnet.Address(2)}}}
		require.NoError(t, h.Server(2).OpenGroup(own))
		h.write(h.Client().Group(catalog.Group), "a", "1")

		ctx, cancel := context.WithTimeout(h.ctx, 100*time.Millisecond) // virtual
		defer cancel()
		c, _ := h.connect(client.Options{})
		_, err = c.Shards(ctx, "users")
		require.ErrorIs(t, err, client.ErrNoShards)
		require.ErrorIs(t, c.DeleteShards(ctx, "users"), client.ErrNoShards)
		_, err = c.CreateShards(h.ctx, "users", client.ShardOptions{Kind: "counts"})
		require.ErrorIs(t, err, client.ErrPlacement)
		require.ErrorContains(t, err, fmt.Sprintf("the application uses [%d]", catalog.Group))
	})
}

func TestExistingShardTakesARaisedLimit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		expiry := 6 * time.Second
		h := startShardCluster(t, 3, func(o *server.Options) { o.Group.Limits.SessionExpiryNanos = int64(expiry) })
		h.create("users", 1)
		expiry = time.Hour
		for _, id := range h.IDs() {
			require.NoError(t, h.Stop(id))
			require.NoError(t, h.Start(id))
			require.NoError(t, h.Settle(h.ctx))
		}
		time.Sleep(3 * time.Second)
		c, _ := h.connect(client.Options{})
		shard := h.open(c, "users").Shard(0)
		h.write(shard, "a", "1")
		time.Sleep(20 * time.Second)
		status, _ := h.Server(1).GroupStatus(shard.ChosenGroup())
		require.EqualValues(t, 1, status.Sessions)
	})
}

func TestIdleClientLetsItsSessionsExpireAndOpensNewOnes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 3, func(o *server.Options) { o.Group.Limits.SessionExpiryNanos = int64(6 * time.Second) })
		h.create("users", 1)
		require.NoError(t, h.Settle(h.ctx))
		c, wires := h.connect(client.Options{})
		shard := h.open(c, "users").Shard(0)
		h.write(shard, "a", "1")
		sessions := func() int {
			status, _ := h.Server(1).GroupStatus(shard.ChosenGroup())
			return int(status.Sessions)
		}
		time.Sleep(time.Second)
		require.Equal(t, 1, sessions())
		time.Sleep(20 * time.Second)
		require.Zero(t, sessions())
		wires.loseAnswerTo.Store(new("propose"))
		h.write(shard, "a", "2")
	})
}

// The connection stays open for the other groups, so the server would otherwise keep the query for ever.
func TestWaitingQueryLeavesNothingOnTheServerThatItsShardHasLeft(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 3)
		h.create("users", 1)
		require.NoError(t, h.Client().PauseBalancing(h.ctx, true))
		require.NoError(t, h.Settle(h.ctx))
		info := h.info()
		require.NoError(t, h.Client().MoveShard(h.ctx, info.Group, 0, 2))
		c, _ := h.connect(client.Options{})
		shard, done := c.Group(info.Group), make(chan error)
		ctx, cancel := context.WithCancel(h.ctx)
		go func() { _, err := shard.QueryLocal(ctx, []byte("await never")); done <- err }() // on server 1
		time.Sleep(time.Second)
		h.write(shard, "a", "1")
		cancel()
		require.ErrorIs(t, <-done, context.Canceled)
		h.requireNoWaiters(h.open(c, "users"))
	})
}

func TestShardMapIsReloadedBehindLargeCommands(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startShardCluster(t, 3)
		h.create("users", 1)
		h.create("load", 3)
		c, wires := h.connect(client.Options{})
		set, load := h.open(c, "users"), h.open(c, "load")
		wires.bytesPerSecond.Store(10_000)
		writing, stop := context.WithCancel(h.ctx)
		var writers sync.WaitGroup
		for i := range 9 { // three for each server
			writers.Go(func() {
				for err := error(nil); err == nil; {
					_, err = load.Shard(i%3).Propose(writing, make([]byte, 40_000))
				}
			})
		}
		require.NoError(t, h.Client().DeleteShards(h.ctx, "users"))
		_, err := set.Shard(0).Propose(h.ctx, []byte("a"))
		stop()
		writers.Wait()
		wires.bytesPerSecond.Store(0)
		require.NoError(t, c.Close())
		require.ErrorIs(t, err, client.ErrNoShards)
	})
}
