package node

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

// distantNetwork delays each dial, and each read from a connection.
type distantNetwork struct {
	Network
	dial  func(ctx context.Context, address string) (net.Conn, error)
	delay time.Duration
}

func (n distantNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	clock.Sleep(ctx, n.delay)
	conn, err := n.dial(ctx, address)
	return distantConn{conn, ctx, n.delay}, err
}

type distantConn struct {
	net.Conn
	ctx   context.Context
	delay time.Duration
}

func (c distantConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	clock.Sleep(c.ctx, c.delay)
	return n, err
}

func TestProbeWaitsForTheTLSHandshakeOfADistantServer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		network := distantNetwork{delay: 1500 * time.Millisecond, dial: func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			go io.Copy(io.Discard, far)
			return near, nil
		}}
		began := time.Now()
		require.False(t, ServesCluster(t.Context(), network, "silent:1", raft.ClusterID{1}, true))
		require.Equal(t, network.delay+probeTimeout, time.Since(began))
	})
}

func TestRepairGetsTheAnswerOfADistantLeader(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cluster := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		at, err := cluster.Client().Members(t.Context())
		require.NoError(t, err)
		network := distantNetwork{delay: 1400 * time.Millisecond, dial: cluster.Network().DialAddress}
		c, err := client.New(client.Options{Servers: []string{memnet.Address(1)}, Dial: network.Dial})
		require.NoError(t, err)
		defer c.Close()
		member := at.Membership.Voters[0]
		repair := raft.Repair{Server: member.ID, Address: member.Address, New: raft.StoreID{9}}
		err = askRepairPermission(t.Context(), c, &repair, []raft.StoreID{member.Store})
		require.NotErrorIs(t, err, context.DeadlineExceeded)
	})
}
