package client_test

import (
	"context"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/memnet"
)

// countingClient counts the connections that the client opens. resolve maps each address that it dials.
func (h *testCluster) countingClient(o client.Options, resolve func(string) string) (*client.Client, *atomic.Int32) {
	opened := new(atomic.Int32)
	o.Seed = max(o.Seed, 1)
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := h.net.DialAddress(ctx, resolve(address))
		if err == nil {
			opened.Add(1)
		}
		return conn, err
	}
	c := openClient(h.t, o)
	require.NoError(h.t, proposeWithin(time.Minute, c, "first"))
	return c, opened
}

func sameAddress(address string) string { return address }

func (h *testCluster) awaitLeader() *testServer {
	require.NoError(h.t, h.client(client.Options{}).Barrier(h.t.Context()))
	return h.leader()
}

func TestChangeOfLeaderOpensNoConnection(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	withCluster(t, func(t *testing.T, h *testCluster) {
		o := client.Options{Servers: []string{memnet.Address(h.awaitLeader().id)}, Seed: random.Uint64()}
		c, opened := h.countingClient(o, sameAddress)
		time.Sleep(2 * time.Second)
		require.EqualValues(t, 1, opened.Load(), "a short-lived client has no spares")
		for range 4 {
			time.Sleep(45 * time.Second)
			before, leader := opened.Load(), h.leader()
			if random.IntN(2) == 0 {
				h.crash(leader, random.Uint64())
			} else {
				h.stop(leader)
			}
			require.NoError(t, proposeWithin(time.Minute, c, "later"))
			require.Equal(t, before, opened.Load())
			h.start(leader)
		}
	})
}

func TestRefusalsDoNotCostAConnectionEach(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		c, opened := h.countingClient(client.Options{Servers: []string{memnet.Address(1)}}, sameAddress)
		h.stop(h.servers[0])
		h.stop(h.servers[1])
		opened.Store(0)
		require.ErrorIs(t, proposeWithin(12*time.Second, c, "refused"), context.DeadlineExceeded)
		require.Contains(t, []int32{2, 3}, opened.Load(), "the client dials again every five seconds")
	})
}

func TestClientDialsALoadBalancerUntilItReachesTheLeader(t *testing.T) {
	for _, o := range []client.Options{
		{Servers: []string{"balancer"}}, {Addresses: map[raft.ServerID]string{1: "balancer", 2: "balancer", 3: "balancer"}},
	} {
		withCluster(t, func(t *testing.T, h *testCluster) {
			var turn atomic.Uint64
			c, _ := h.countingClient(o, func(address string) string {
				if address != "balancer" {
					return "unreachable"
				}
				return memnet.Address(raft.ServerID(1 + turn.Add(1)%3))
			})
			for range 3 {
				time.Sleep(15 * time.Second)
				require.NoError(t, h.client(client.Options{}).TransferLeadership(t.Context(), 1+(h.leader().id+1)%3))
				require.NoError(t, proposeWithin(time.Second, c, "moved"))
			}
		})
	}
}

func TestOnlyTheDefaultTimeoutGrowsForASlowHandshake(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		for _, o := range []client.Options{{}, {DialTimeout: 3 * time.Second}} {
			o.Servers = []string{memnet.Address(h.awaitLeader().id)}
			o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				time.Sleep(time.Millisecond)
				progress.Note(ctx)
				if !clock.Sleep(ctx, 8*time.Second) {
					return nil, ctx.Err()
				}
				return h.net.DialAddress(ctx, address)
			}
			root := openClient(t, o)
			for _, c := range []*client.Client{root, root.Group(raft.DefaultGroup)} {
				err := proposeWithin(25*time.Second, c, "slow")
				require.Equal(t, o.DialTimeout == 0, err == nil, "%v", err)
			}
		}
	})
}
