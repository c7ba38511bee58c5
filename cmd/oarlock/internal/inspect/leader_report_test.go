package inspect

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

// distantConn delays each request by a round trip.
type distantConn struct {
	net.Conn
	roundTrip time.Duration
}

func (c distantConn) Write(p []byte) (int, error) {
	time.Sleep(c.roundTrip)
	return c.Conn.Write(p)
}

func TestDistantLeaderConfirmsItsMembers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const roundTrip = 700 * time.Millisecond
		servers := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		require.NoError(t, servers.Client().Barrier(t.Context()))
		c := Cluster{Config: config.Default(), Dialer: remote.Dialer{Dial: func(ctx context.Context, address string) (net.Conn, error) {
			time.Sleep(2 * roundTrip)
			conn, err := servers.Network().DialAddress(ctx, address)
			return distantConn{conn, roundTrip}, err
		}}}
		for leader := range c.AskEach(map[raft.ServerID]string{1: memnet.Address(1)}, raft.DefaultGroup, StatusTimeout) {
			require.NoError(t, leader.Err)
			_, err := c.queryLeader(t.Context(), raft.DefaultGroup, &leader, time.Time{})
			require.NoError(t, err)
		}
		time.Sleep(roundTrip) // A last ping may be on its way.
	})
}
