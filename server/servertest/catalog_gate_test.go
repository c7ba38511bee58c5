package servertest_test

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/node/rollback"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// skippingClock jumps ahead on request, which looks like a pause to a server.
type skippingClock struct {
	start   time.Time
	skipped atomic.Int64
}

func (c *skippingClock) Now() time.Duration {
	return time.Since(c.start) + time.Duration(c.skipped.Load())
}

func (*skippingClock) NewTimer(d time.Duration) (<-chan time.Time, func() bool) {
	t := time.NewTimer(d)
	return t.C, t.Stop
}

// gateCluster has one shard, which has executed "a" once.
type gateCluster struct {
	*shardCluster
	clock *skippingClock
	group raft.GroupID
	pair  []raft.ServerID // the shard's leader and one follower
	rest  []raft.ServerID
}

func startGateCluster(t *testing.T, servers int) *gateCluster {
	h := &gateCluster{clock: &skippingClock{start: time.Now()}}
	h.shardCluster = startShardCluster(t, servers, func(o *server.Options) { o.Clock, o.WallClock = h.clock, time.Now })
	h.write(h.create("users", 1).Shard(0), "a", "1")
	require.NoError(t, h.Settle(h.ctx))
	time.Sleep(5 * time.Second)
	info := h.info()
	status, _ := h.Server(info.Servers[0]).GroupStatus(info.Group)
	h.group, h.pair = info.Group, []raft.ServerID{status.Leader}
	for _, id := range h.IDs() {
		switch {
		case id == status.Leader:
		case len(h.pair) < 2 && slices.Contains(info.Servers, id):
			h.pair = append(h.pair, id)
		default:
			h.rest = append(h.rest, id)
		}
	}
	return h
}

func (h *gateCluster) each(do func(raft.ServerID) error, ids ...raft.ServerID) {
	for _, id := range ids {
		require.NoError(h.t, do(id))
	}
}

// recoverWithoutPair cuts the pair off, and recovers the shard while the pair keeps running.
func (h *gateCluster) recoverWithoutPair() {
	h.Partition(h.pair, h.rest)
	time.Sleep(20 * time.Second)
	o := client.Options{}
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if slices.ContainsFunc(h.pair, func(id raft.ServerID) bool { return memnet.Address(id) == address }) {
			return nil, net.ErrClosed
		}
		return h.Network().DialAddress(ctx, address)
	}
	c, err := h.NewClient(o)
	require.NoError(h.t, err)
	_, err = c.RecoverShard(h.ctx, h.group, client.RecoverOptions{})
	require.NoError(h.t, err)
	h.write(h.open(c, "users").Shard(0), "a", "2")
	time.Sleep(time.Second)
}

// requireNoService calls the pair for ten seconds, starting at once.
func (h *gateCluster) requireNoService() {
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		for _, id := range h.pair {
			ctx, cancel := context.WithTimeout(h.ctx, 50*time.Millisecond)
			_, err := h.Server(id).Propose(ctx, h.group, []byte("a"))
			require.Error(h.t, err)
			require.Error(h.t, h.Server(id).Barrier(ctx, h.group, server.Consistency{Level: server.Lease}))
			cancel()
		}
	}
}

func TestReplacedGroupDoesNotServeAfterAStartOrAPause(t *testing.T) {
	slowtest.Mark(t)
	for _, paused := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			h := startGateCluster(t, 5)
			h.recoverWithoutPair()
			if paused {
				h.clock.skipped.Add(int64(time.Minute))
			} else {
				h.each(h.Crash, h.pair...)
				h.each(h.Start, h.pair...)
			}
			h.requireNoService()
			require.Contains(t, fmt.Sprint(h.Server(h.pair[0]).Status().Troubles), "shards force-start")
			h.Heal()
			h.requireNoService()
			h.write(h.open(h.Client(), "users").Shard(0), "a", "3")
			for _, id := range h.IDs() {
				require.Empty(t, h.Server(id).Status().Troubles)
				require.Empty(t, h.Server(id).Status().Notes)
			}
		})
	}
}

func TestLoneReplicaStepsDownAfterAPauseAndLeadsAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startGateCluster(t, 1)
		synctest.Wait()
		h.clock.skipped.Add(int64(time.Minute))
		_, err := h.Server(1).Propose(h.ctx, h.group, []byte("a"))
		require.ErrorIs(t, err, server.ErrNoLeader)
		h.write(h.open(h.Client(), "users").Shard(0), "a", "2")
	})
}

func TestForcedStartServesNewClientsUntilTheNextPause(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startGateCluster(t, 5)
		h.each(h.Crash, h.IDs()...)
		h.each(h.Start, h.pair...)
		h.requireNoService()
		c, err := h.NewClient(client.Options{})
		require.NoError(t, err)
		shard := h.open(c, "users").Shard(0)
		_, err = shard.Query(h.ctx, []byte("a"), client.Consistency{Level: raft.Stale})
		require.NoError(t, err)
		for _, dryRun := range []bool{true, false} {
			h.requireNoService()
			started, err := admin.Of(c).ForceStartShards(h.ctx, dryRun)
			require.NoError(t, err)
			require.ElementsMatch(t, h.pair, started)
		}
		h.write(shard, "a", "2")
		h.clock.skipped.Add(int64(time.Minute))
		h.requireNoService()
	})
}

func TestRestartedServerFollowsWithoutTheCatalogAndDelaysNoWrite(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := startGateCluster(t, 5)
		shard := h.open(h.Client(), "users").Shard(0)
		h.each(h.Crash, h.rest...)
		h.each(h.Crash, h.pair[0])
		h.each(h.Start, h.pair[0])
		h.write(shard, "a", "2")
		for i := range 100 {
			time.Sleep(100 * time.Millisecond)
			status, _ := h.Server(h.pair[1]).GroupStatus(h.group)
			require.False(t, status.Transferring)
			h.write(shard, "b", fmt.Sprint(i+1))
		}
		require.ErrorIs(t, h.Server(h.pair[1]).TransferLeadership(h.ctx, h.group, h.pair[0]), server.ErrTransferFailed)
	})
}

func TestWritesOfAMajorityThatWasCutOffAreReportedUntilTheyAreDiscarded(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		h := startGateCluster(t, 5)
		h.recoverWithoutPair()
		id := h.pair[0]
		_, err := h.Server(id).Propose(h.ctx, h.group, []byte("late"))
		require.NoError(t, err)
		notes := func() string {
			time.Sleep(20 * time.Second)
			return fmt.Sprint(h.Server(id).Status().Notes)
		}
		h.Heal()
		require.Contains(t, notes(), "writes from after their recovery")
		h.each(h.Stop, id)
		h.each(h.Start, id)
		require.Contains(t, notes(), "writes from after their recovery")
		require.NoError(t, h.Client().DiscardGroup(h.ctx, h.group))
		require.Equal(t, "[]", notes())
	})
}

func TestWritesThatARecoveryFromAStaleReplicaDropsAreReportedAndComeBack(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		h, file := startGateCluster(t, 5), filepath.Join(t.TempDir(), "backup")
		stale := slices.DeleteFunc(h.info().Servers, func(id raft.ServerID) bool { return slices.Contains(h.pair, id) })
		h.each(h.Crash, stale...)
		time.Sleep(2 * time.Minute) // The recovered group's cluster time will be behind the backup's.
		h.write(h.open(h.Client(), "users").Shard(0), "a", "2")
		old := h.Client().Group(h.group)
		info, err := old.BackupFile(h.ctx, file, client.BackupOptions{})
		require.NoError(t, err)
		h.each(h.Crash, h.pair...)
		h.each(h.Start, stale...)
		time.Sleep(20 * time.Second)
		require.ErrorContains(t, old.RecordBackup(h.ctx, info), "log ends at")
		done, err := h.Client().RecoverShard(h.ctx, h.group, client.RecoverOptions{})
		require.NoError(t, err)
		require.Equal(t, info.Last, admin.SourcesOf(done).BackedUp)
		h.each(h.Start, h.pair...)
		time.Sleep(20 * time.Second)
		require.Contains(t, fmt.Sprint(h.Server(h.pair[0]).Status().Notes), "writes that their recovery has left out")
		require.Empty(t, h.Server(stale[0]).Status().Notes)

		shard, err := h.NewClient(client.Options{Group: done.New})
		require.NoError(t, err)
		_, err = rollback.Run(h.ctx, shard, file, rollback.Options{})
		require.NoError(t, err)
		require.NotEqual(t, done.New, h.info().Group)
		h.write(h.open(h.Client(), "users").Shard(0), "a", "3")
	})
}

func TestShardIsRefilledFromAGroupThatHasJumpedWhileTheClockWasAhead(t *testing.T) {
	file := filepath.Join(t.TempDir(), "backup")
	backUp := func(h *gateCluster) {
		_, err := h.Client().BackupFile(h.ctx, file, client.BackupOptions{})
		require.NoError(t, err)
	}
	refill := func(h *gateCluster) {
		require.NoError(t, h.Client().DeleteShards(h.ctx, "users"))
		_, err := rollback.Run(h.ctx, h.Client(), file, rollback.Options{Shards: "users", OtherCluster: true})
		require.NoError(t, err)
	}
	bubble.TestWithin(t, 25*time.Hour, func(t *testing.T) {
		time.Sleep(24 * time.Hour)
		h := startGateCluster(t, 3)
		backUp(h)
		refill(h)
		h.write(h.open(h.Client(), "users").Shard(0), "a", "2")
		backUp(h)
	})
	bubble.Test(t, func(t *testing.T) { // The clock begins a day earlier again.
		h := startGateCluster(t, 3)
		refill(h)
		h.write(h.open(h.Client(), "users").Shard(0), "a", "3")
	})
}
