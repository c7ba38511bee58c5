package tcp_test

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/tcp"
)

// A server has moved. Dialling its old address hangs, and the server starts at its new address only later.
func TestHangingAddressDoesNotDelayTheOtherAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		const gone = "gone"
		a, _ := n.start(t, 1, func(o *tcp.Options) {
			dial := o.Dial
			o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				if address == gone {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return dial(ctx, address)
			}
		})
		a.SetPeers([]raft.Member{{ID: 2, Address: gone}, virtualMember(2)})
		time.Sleep(10 * time.Minute)
		require.Less(t, n.dials.Load(), int64(3*600*3), "a lane dials three times a second at most, in the long run")
		for range 10 {
			b, _ := n.start(t, 2, nil)
			time.Sleep(2200 * time.Millisecond)
			peer := a.Status().Peers[0]
			require.True(t, peer.Connected)
			require.Equal(t, virtualMember(2).Address, peer.Address)
			require.NoError(t, b.Close())
			time.Sleep(700 * time.Millisecond)
		}
	})
}
