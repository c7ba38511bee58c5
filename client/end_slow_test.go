package client_test

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/transport/memnet"
)

// A server stops reading a connection, pings included, when too many request bytes are pending. The client must stay
// below that limit. Otherwise it would drop a server that is executing a slow command, and resend everything.
func TestClientStaysConnectedDuringASlowCommand(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		var dials atomic.Int64
		c := openClient(t, client.Options{
			Servers: []string{memnet.Address(1), memnet.Address(2), memnet.Address(3)}, Seed: 1,
			Dial: func(ctx context.Context, address string) (net.Conn, error) {
				dials.Add(1)
				return h.net.DialAddress(ctx, address)
			},
		})
		_, err := c.Propose(t.Context(), []byte("first"))
		require.NoError(t, err)
		before := dials.Load()
		gate := make(chan struct{})
		for _, r := range h.servers {
			r.machine.gate.Store(&gate)
		}
		var done sync.WaitGroup
		for range 200 {
			done.Go(func() {
				if _, err := c.Propose(t.Context(), make([]byte, 200<<10)); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(10 * time.Second)
		close(gate)
		done.Wait()
		require.Equal(t, before, dials.Load(), "all went by one connection, and nobody else was asked")
	})
}
