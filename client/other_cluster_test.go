package client_test

import (
	"context"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/memnet"
)

// twoClusters have the same id and the same addresses. An address leads to the first cluster until it is freed.
type twoClusters struct {
	first, second *testCluster
	freed         sync.Map
}

func withTwoClusters(t *testing.T, story func(*testing.T, *twoClusters)) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		story(t, &twoClusters{first: h, second: newStoppedCluster(t, 1)})
	})
}

func (w *twoClusters) client(o client.Options) *client.Client {
	o.Servers = []string{memnet.Address(1), memnet.Address(2), memnet.Address(3)}
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if _, freed := w.freed.Load(address); freed {
			return w.second.net.DialAddress(ctx, address)
		}
		return w.first.net.DialAddress(ctx, address)
	}
	return openClient(w.first.t, o)
}

func (w *twoClusters) free(r *testServer) {
	w.first.stop(r)
	w.freed.Store(memnet.Address(r.id), true)
}

// startSecond starts the second cluster, and makes the given server its leader.
func (w *twoClusters) startSecond(leader raft.ServerID) {
	h := w.second
	for _, r := range h.servers {
		if r.server == nil {
			h.start(r)
		}
	}
	time.Sleep(5 * time.Second)
	if h.leader().id != leader {
		require.NoError(h.t, h.client(client.Options{}).TransferLeadership(h.t.Context(), leader))
	}
}

func proposeWithin(limit time.Duration, c *client.Client, command string) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	_, err := c.Propose(ctx, []byte(command))
	return err
}

func TestClientStaysInItsHistoryWhileAMajorityAnswers(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	for run := range uint64(8) {
		withTwoClusters(t, func(t *testing.T, w *twoClusters) {
			random := rand.New(rand.NewPCG(seed, run))
			root := w.client(client.Options{Seed: random.Uint64(), ReadFrom: client.ReadFrom(random.IntN(2))})
			c := []*client.Client{root, root.Group(raft.DefaultGroup)}[run%2]
			require.NoError(t, proposeWithin(time.Minute, c, "before"))
			time.Sleep(time.Minute) // The client has connected before the bootstrap, so it learns the history from a later hello.

			order := random.Perm(3)
			gone, cut, last := w.first.servers[order[0]], w.first.servers[order[1]], w.first.servers[order[2]]
			w.free(gone)
			w.first.net.Partition([]raft.ServerID{cut.id}, []raft.ServerID{last.id})
			w.second.start(w.second.servers[order[0]]) // It has no history until the other two start.
			outcome := make(chan error, 1)
			go func() { outcome <- proposeWithin(time.Hour, c, "during") }()
			time.Sleep(time.Duration(random.IntN(3)) * time.Second)
			w.startSecond(gone.id)
			time.Sleep(10 * time.Second)
			require.Empty(t, outcome, "the call must wait for its own cluster")
			_, err := c.Backup(t.Context(), io.Discard, client.BackupOptions{Server: gone.id})
			require.ErrorContains(t, err, "different history")
			_, err = c.ServerStatus(t.Context(), memnet.Address(gone.id))
			require.NoError(t, err)

			w.first.net.Heal()
			require.NoError(t, <-outcome)
			require.Empty(t, w.second.leader().machine.copyCounts())

			w.free(cut)
			w.free(last)
			if err := proposeWithin(time.Minute, c, "first"); err != nil {
				require.ErrorIs(t, err, client.ErrHistoryLost)
			}
			require.NoError(t, proposeWithin(time.Minute, c, "rebuilt"))
			require.Equal(t, 1, w.second.leader().machine.copyCounts()["rebuilt"])
		})
	}
}

func TestBackupsLeaveAHistoryWhoseMajorityWouldNeedALearner(t *testing.T) {
	withTwoClusters(t, func(t *testing.T, w *twoClusters) {
		w.startSecond(1)
		w.second.stop(w.second.servers[2])
		c := w.client(client.Options{})
		require.NoError(t, w.first.client(client.Options{}).Barrier(t.Context()))
		_, err := c.Backup(t.Context(), io.Discard, client.BackupOptions{})
		require.NoError(t, err)
		w.free(w.first.servers[0])
		_, err = c.Backup(t.Context(), io.Discard, client.BackupOptions{Server: 1})
		require.ErrorContains(t, err, "different history")

		w.freed.Clear()
		w.first.start(w.first.servers[0])
		time.Sleep(5 * time.Second)
		demote := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeDemote, Member: raft.Member{ID: 3}}}}
		_, err = c.ChangeMembership(t.Context(), demote)
		require.NoError(t, err)
		time.Sleep(time.Second)

		w.free(w.first.servers[0])
		time.Sleep(2 * time.Second)
		_, err = c.Backup(t.Context(), io.Discard, client.BackupOptions{Server: 1})
		require.ErrorContains(t, err, "different history", "the other voter may be restarting")
		time.Sleep(time.Minute)
		_, err = c.Backup(t.Context(), io.Discard, client.BackupOptions{Server: 1})
		require.NoError(t, err)
	})
}

func TestClientLeavesAStrayServerThatHasOnlyAnswered(t *testing.T) {
	withTwoClusters(t, func(t *testing.T, w *twoClusters) {
		w.startSecond(1)
		w.second.stop(w.second.servers[1])
		w.second.stop(w.second.servers[2])
		w.free(w.first.servers[0])
		time.Sleep(10 * time.Second)
		for seed := range uint64(10) {
			c := w.client(client.Options{Seed: 1 + seed})
			_, err := c.QueryLocal(t.Context(), []byte("any"))
			require.NoError(t, err)
			require.NoError(t, proposeWithin(time.Minute, c, "write"))
		}
	})
}

func TestTimeoutNamesTheVotersThatHoldTheClient(t *testing.T) {
	withTwoClusters(t, func(t *testing.T, w *twoClusters) {
		w.startSecond(1)
		c := w.client(client.Options{})
		require.NoError(t, proposeWithin(time.Minute, c, "before"))
		w.free(w.first.servers[0])
		w.first.net.Partition([]raft.ServerID{2}, []raft.ServerID{3})
		time.Sleep(10 * time.Second)
		err := proposeWithin(time.Minute, c, "held")
		rebuilt, _ := w.second.leader().server.GroupStatus(raft.DefaultGroup)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "has history "+rebuilt.History)
		require.ErrorContains(t, err, "the voters at "+memnet.Address(2)+", "+memnet.Address(3))

		w.freed.Clear()
		w.first.net.Heal()
		require.NoError(t, proposeWithin(time.Minute, c, "served"))
		w.first.stop(w.first.servers[1])
		err = proposeWithin(time.Minute, c, "later")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotContains(t, err.Error(), "the voters at")
	})
}

func TestForgottenVoterDoesNotKeepAClientFromARebuiltCluster(t *testing.T) {
	withTwoClusters(t, func(t *testing.T, w *twoClusters) {
		w.startSecond(1)
		c := w.client(client.Options{})
		require.NoError(t, proposeWithin(time.Minute, c, "before"))
		w.free(w.first.servers[0])
		w.free(w.first.servers[1])
		time.Sleep(10 * time.Second)
		if err := proposeWithin(5*time.Second, c, "first"); err != nil {
			require.ErrorIs(t, err, client.ErrHistoryLost)
		}
		require.NoError(t, proposeWithin(time.Minute, c, "rebuilt"))
		require.Equal(t, 1, w.second.leader().machine.copyCounts()["rebuilt"])
	})
}

func TestMinorityHoldsAClientThroughEachRestartButNotForEver(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	withTwoClusters(t, func(t *testing.T, w *twoClusters) {
		w.startSecond(3)
		c := w.client(client.Options{Seed: random.Uint64()})
		require.NoError(t, proposeWithin(time.Minute, c, "before"))
		w.free(w.first.servers[2])
		for range 3 {
			time.Sleep(time.Duration(random.IntN(40)) * time.Second) // The client may dial the other cluster for a spare.
			restarted := w.first.servers[random.IntN(2)]
			w.first.stop(restarted)
			require.ErrorContains(t, proposeWithin(40*time.Second, c, "held"), "for up to a minute")
			w.first.start(restarted)
			require.NoError(t, proposeWithin(time.Minute, c, "served"))
		}
		require.Empty(t, w.second.leader().machine.copyCounts())

		w.first.stop(w.first.servers[0])
		if err := proposeWithin(2*time.Minute, c, "first"); err != nil {
			require.ErrorIs(t, err, client.ErrHistoryLost)
		}
		require.NoError(t, proposeWithin(time.Minute, c, "moved"))
		require.Equal(t, 1, w.second.leader().machine.copyCounts()["moved"])
	})
}

func TestCommandBeginsInTheHistoryAtMostOfItsAddresses(t *testing.T) {
	withTwoClusters(t, func(t *testing.T, w *twoClusters) {
		w.startSecond(3)
		w.first.stop(w.first.servers[2])
		time.Sleep(5 * time.Second)
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			if address == memnet.Address(3) {
				return w.second.net.DialAddress(ctx, address)
			}
			return w.first.net.DialAddress(ctx, strings.TrimPrefix(address, "live-"))
		}
		given := []string{"live-" + memnet.Address(1), "live-" + memnet.Address(2), memnet.Address(3)}
		for seed := range uint64(10) {
			c := openClient(t, client.Options{Servers: given, Dial: dial, Seed: 1 + seed})
			admin.Of(c).Servers().Dialer.History.PreferCommonest(time.Second)
			require.NoError(t, proposeWithin(500*time.Millisecond, []*client.Client{c, c.Group(raft.DefaultGroup)}[seed%2], "write"))
		}
		require.Empty(t, w.second.leader().machine.copyCounts())
	})
}

func TestCommandAsksNoOtherAddressIfTheServerNamesThem(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		time.Sleep(5 * time.Second)
		var dials atomic.Int32
		c := openClient(t, client.Options{
			Servers: []string{memnet.Address(1), memnet.Address(2), memnet.Address(3)},
			Dial: func(ctx context.Context, address string) (net.Conn, error) {
				dials.Add(1)
				return h.net.DialAddress(ctx, address)
			},
		})
		admin.Of(c).Servers().Dialer.History.PreferCommonest(time.Second)
		require.NoError(t, proposeWithin(time.Minute, c, "write"))
		require.LessOrEqual(t, dials.Load(), int32(2), "any server, and then the leader")
	})
}
