package oarlock_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/rollback"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// token returns the index of a write to the first shard of a set.
func (c *shardCluster) token(name string) uint64 {
	set := c.existing(name)
	c.putAll(set, "token ")
	return uint64(set.Shard(0).Seen())
}

func TestDeletedSetReturnsAfterAnInterruptedRollbackAndIsNeverEmpty(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, file := newShardCluster(t, 3, withStores), filepath.Join(t.TempDir(), "backup")
	c.putAll(c.createOf("disk", "files", 3), "kept ")
	c.backUpTo(file, oarlock.BackupOptions{})
	last := c.token("files")
	require.NoError(t, c.Any().DeleteShards(c.ctx, "files"))
	require.NoError(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{Shards: "files", DryRun: true}))
	require.Empty(t, c.catalog().Sets)

	ctx, interrupt := context.WithCancel(c.ctx)
	defer interrupt()
	uploads := 0
	require.ErrorIs(t, c.Any().Rollback(ctx, file, oarlock.RollbackOptions{Shards: "files", Progress: func(int64, int64) {
		uploads++
		if uploads == 2 {
			interrupt()
		}
	}}), client.ErrUnknown)
	c.createOf("disk", "files", 3) // A program that starts now does not start the other shards.
	served := 0
	for n, route := range c.catalog().Map("files").Shards {
		if len(route.Servers) > 0 {
			require.Equal(t, fmt.Sprint("kept ", n), c.valueOf(c.existing("files").Shard(n)))
			served++
		}
	}
	require.Equal(t, 1, served)

	require.NoError(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{Shards: "files"}))
	c.requireAll("files", "kept ")
	require.Greater(t, c.token("files"), last)
	require.Equal(t, map[oarlock.ServerID]int{1: 3, 2: 3, 3: 3}, c.settle())

	// A new set is far behind this backup, but its replicas on disk can try it.
	c.backUpTo(file, oarlock.BackupOptions{History: true})
	require.NoError(t, c.Any().DeleteShards(c.ctx, "files"))
	c.putAll(c.createOf("disk", "files", 3), "lost ")
	require.NoError(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{Shards: "files"}))
	c.requireAll("files", "token ")
}

func TestNoReplicaOfARefilledShardKeepsTheUpload(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, file := newShardCluster(t, 3, withStores), filepath.Join(t.TempDir(), "backup")
	for _, kind := range []string{"kv", "disk"} {
		c.putAll(c.createOf(kind, kind, 1), "kept ")
		c.backUpTo(file+kind, oarlock.BackupOptions{})
		require.NoError(t, c.Any().DeleteShards(c.ctx, kind))
		filledAt, err := rollback.Run(c.ctx, c.operator(3), file+kind, rollback.Options{Shards: kind})
		require.NoError(t, err)
		group := c.catalog().Set(kind).Groups[0]
		testcluster.Retry(t, "each replica has one copy of the data", func() error {
			for id, node := range c.Nodes {
				if g, _ := node.Server().GroupStatus(group); g.First <= filledAt || kind == "disk" && g.SnapshotBytes > 0 {
					return fmt.Errorf("%s: server %d has entries from %d, and a snapshot of %d bytes", kind, id, g.First, g.SnapshotBytes)
				}
			}
			return nil
		})
	}
	c.Stop(1, 2, 3)
	for id := oarlock.ServerID(1); id <= 3; id++ {
		c.start(id)
	}
	c.requireAll("kv", "kept ")
	c.requireAll("disk", "kept ")
}

func TestRollbackAtLevel1FillsASetThatWasCreatedAgain(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 1, func(o *oarlock.Options) {
		withStores(o)
		o.Settings["testing.keep_level"] = "true"
	})
	_, err := c.Any().Upgrade(c.ctx, oarlock.UpgradeFinalize)
	require.NoError(t, err)
	file, o := filepath.Join(t.TempDir(), "backup"), oarlock.RollbackOptions{Shards: "users"}
	c.putAll(c.createOf("kv", "users", 1), "kept ")
	c.backUpTo(file, oarlock.BackupOptions{})
	for _, writes := range []int{0, 20} { // The new group is behind the backup, or past it.
		last := c.token("users")
		require.NoError(t, c.Any().DeleteShards(c.ctx, "users"))
		require.ErrorContains(t, c.Any().Rollback(c.ctx, file, o), "oarlock shards create users --kind kv --count 1 --replicas 3")
		set := c.createOf("kv", "users", 1)
		for range writes {
			c.putAll(set, "lost ")
		}
		require.NoError(t, c.Any().Rollback(c.ctx, file, o))
		require.Equal(t, "kept 0", c.valueOf(set.Shard(0)))
		require.Greater(t, c.token("users"), last)
		for _, r := range c.catalog().Groups {
			require.NotEqual(t, catalog.Retired, r.Phase)
		}
	}
}

func TestSetOfAnyVersionsIsRestoredIntoAClusterWithoutShards(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	for _, lowest := range []uint64{1, 3} {
		tune := func(o *oarlock.Options) {
			o.Kinds["words"] = kindOf(func() oarlock.StateMachine { return &rangedCounter{lowest: lowest, highest: 9} })
		}
		old, file := newShardCluster(t, 1, tune), filepath.Join(t.TempDir(), "backup")
		_, err := old.create("users", 1).Shard(0).Propose(old.ctx, []byte("add"))
		require.NoError(t, err)
		old.backUpTo(file, oarlock.BackupOptions{History: true})

		c := newShardCluster(t, 1, tune)
		require.NoError(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{Shards: "users", OtherCluster: true}))
		count, err := c.existing("users").Shard(0).Query(c.ctx, nil)
		require.NoError(t, err)
		require.Equal(t, "1", string(count))
		c.requireVersion("users", 9, false)
	}
}

// One server creates such a shard alone, and must not choose a version that the others lack.
func TestSetThatIsCreatedAgainBeginsWithTheVersionOfAllItsMembers(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	for _, lowest := range []uint64{1, 3} {
		c := newShardCluster(t, 3, func(o *oarlock.Options) {
			highest := 10 - uint64(o.ID)
			o.Kinds["words"] = kindOf(func() oarlock.StateMachine { return &rangedCounter{lowest: lowest, highest: highest} })
		})
		c.create("users", 1)
		require.NoError(t, c.Any().DeleteShards(c.ctx, "users"))
		for _, shard := range c.create("users", 3).All() {
			_, err := shard.Propose(c.ctx, []byte("add"))
			require.NoError(t, err)
			require.Greater(t, shard.Seen(), raft.Index(1<<40))
		}
		c.requireVersion("users", 7, false)
		c.Stop(1, 2, 3)
	}
}

// pickyCounter has a name, and fails the next Restore once fails is set.
type pickyCounter struct {
	rangedCounter
	name, label string
	fails       *atomic.Bool
}

func (c *pickyCounter) Application() (name, version string) { return c.name, c.label }

func (c *pickyCounter) Restore(r io.Reader) error {
	if c.fails.Swap(false) {
		return errors.New("unreadable state")
	}
	return c.rangedCounter.Restore(r)
}

func TestBackupThatDoesNotFitNeitherCreatesASetNorStopsAShard(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	var fails atomic.Bool
	start := func(name, label string, highest uint64) *shardCluster {
		return newShardCluster(t, 1, func(o *oarlock.Options) {
			o.Kinds["words"] = kindOf(func() oarlock.StateMachine {
				return &pickyCounter{rangedCounter: rangedCounter{lowest: 1, highest: highest}, name: name, label: label, fails: &fails}
			})
		})
	}
	createAndAdd := func(c *shardCluster, set string, times int) {
		shard := c.create(set, 1).Shard(0)
		for range times {
			_, err := shard.Propose(c.ctx, []byte("add"))
			require.NoError(t, err)
		}
	}
	old, file := start("shop", "a", 2), filepath.Join(t.TempDir(), "backup")
	createAndAdd(old, "users", 50)
	old.backUpTo(file, oarlock.BackupOptions{})
	rollBack := func(c *shardCluster, dryRun bool) error {
		return c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{Shards: "users", OtherCluster: true, DryRun: dryRun})
	}
	for refusal, c := range map[string]*shardCluster{`application "shop"`: start("bank", "a", 2), "version 2": start("shop", "a", 1)} {
		createAndAdd(c, "orders", 1)
		require.ErrorContains(t, rollBack(c, true), refusal)
		require.ErrorContains(t, rollBack(c, false), refusal)
		require.Nil(t, c.catalog().Set("users"))
	}

	c := start("shop", "b", 2)
	createAndAdd(c, "orders", 1)
	require.NoError(t, rollBack(c, true), "only entries need the same label")
	createAndAdd(c, "users", 1)
	count := func() string {
		count, err := c.existing("users").Shard(0).Query(c.ctx, nil)
		require.NoError(t, err)
		return string(count)
	}
	fails.Store(true)
	err := rollBack(c, false)
	require.ErrorContains(t, err, "trial restore")
	require.NotErrorIs(t, err, client.ErrUnknown)
	c.Stop(1)
	c.start(1)
	require.Equal(t, "1", count())
}

// stopAndAwaitDown stops a server, and waits until the catalog has recorded that.
func (c *shardCluster) stopAndAwaitDown(id oarlock.ServerID) {
	c.Stop(id)
	testcluster.Wait(c.t, "the server is down", func() bool { return c.catalog().Server(id).Down })
}

func (c *shardCluster) serverWithout(shard client.ShardInfo) oarlock.ServerID {
	return slices.DeleteFunc(c.Running(), func(id oarlock.ServerID) bool { return slices.Contains(shard.Servers, id) })[0]
}

func TestRollbackDoesNotNeedADeadServerThatAShardHasLeft(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, file := newShardCluster(t, 4, withStores), filepath.Join(t.TempDir(), "backup")
	c.putAll(c.createOf("kv", "users", 1), "kept ")
	c.backUpTo(file, oarlock.BackupOptions{})
	require.NoError(t, c.Any().DeleteShards(c.ctx, "users"))
	c.createOf("kv", "users", 1)
	c.settle()
	shard := c.firstShard()
	c.stopAndAwaitDown(shard.Servers[0])
	move := catalog.Move{Group: shard.Group, From: shard.Servers[0], To: c.serverWithout(shard)}
	require.NoError(t, catalog.Do(c.ctx, c.operator(4).Group(catalog.Group), catalog.Command{Move: &move}))
	testcluster.Wait(t, "the shard has moved", func() bool { return c.catalog().Record(shard.Group).HasLeavers() })

	require.NoError(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{Shards: "users"}))
	c.requireAll("users", "kept ")
}

func TestRollbackLeavesOutAnUnfinishedRecoveryFromALostServer(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, file := newShardCluster(t, 4, withStores), filepath.Join(t.TempDir(), "backup")
	set := c.createOf("kv", "users", 2)
	c.putAll(set, "old ")
	c.backUpTo(file, oarlock.BackupOptions{})
	c.putAll(set, "new ")
	c.settle()
	c.stopAndAwaitDown(c.serverWithout(c.firstShard()))
	begin := catalog.Recover{Group: set.Shard(1).ChosenGroup(), Server: c.Running()[0]}
	require.NoError(t, catalog.Do(c.ctx, c.operator(4).Group(catalog.Group), catalog.Command{Recover: &begin}))

	require.ErrorIs(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{Shards: "users"}), backup.ErrMissing)
	require.Equal(t, "new 0", c.valueOf(c.existing("users").Shard(0)))
	require.NoError(t, c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{Shards: "users", Partial: true}))
	require.Equal(t, "old 0", c.valueOf(c.existing("users").Shard(0)))
}

func TestWorkingShardGetsItsDataBackAfterAFailedRefill(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 1, func(o *oarlock.Options) {
		withStores(o)
		o.Settings["testing.keep_level"] = "true" // At level 3, the new set would begin above the backup, and need no refill.
	})
	_, err := c.Any().Upgrade(c.ctx, oarlock.UpgradeFinalize)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "backup")
	c.putAll(c.createOf("disk", "files", 1), "old ")
	c.backUpTo(file, oarlock.BackupOptions{})
	require.NoError(t, c.Any().DeleteShards(c.ctx, "files"))
	c.putAll(c.createOf("disk", "files", 1), "new ")
	group := c.firstShard().Group
	ctx, interrupt := context.WithCancel(c.ctx)
	defer interrupt()
	o := oarlock.RollbackOptions{Shards: "files", Progress: func(int64, int64) { interrupt() }}
	require.ErrorIs(t, c.Any().Rollback(ctx, file, o), client.ErrUnknown)

	_, err = c.operator(1).RecoverShard(c.ctx, group, client.RecoverOptions{Server: 1})
	require.NoError(t, err)
	c.requireAll("files", "new ")
}

func TestRecoveredShardThatIsAheadOfTheClockRepeatsNoKnownToken(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 5, withStores)
	set, cluster := c.createOf("kv", "users", 1), c.operator(5)
	c.settle()
	ahead := raft.Index(time.Now().Add(24 * time.Hour).UnixMicro())
	begin := catalog.Recover{Group: set.Shard(0).ChosenGroup(), Server: c.Running()[0], Above: ahead}
	require.NoError(t, catalog.Do(c.ctx, cluster.Group(catalog.Group), catalog.Command{Recover: &begin}))
	group := c.catalog().RecoveryOf(begin.Group).ID
	testcluster.Retry(t, "the new group works", func() error {
		_, err := c.Nodes[begin.Server].Server().Upgrade(c.ctx, group, client.UpgradeFinalize)
		return err
	})
	require.NoError(t, catalog.Do(c.ctx, cluster.Group(catalog.Group), catalog.Command{Publish: group}))
	require.NoError(t, cluster.DiscardGroup(c.ctx, begin.Group))
	c.settle()
	c.Stop(c.firstShard().Servers[:2]...)
	testcluster.Retry(t, "the shard is recovered", func() error {
		_, err := cluster.RecoverShard(c.ctx, group, client.RecoverOptions{Empty: true})
		return err
	})
	require.Greater(t, c.token("users"), uint64(ahead))
}
