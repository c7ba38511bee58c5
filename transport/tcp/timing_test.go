package tcp_test

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
	"github.com/oarlock/oarlock/transport/tcp"
)

// Tests that depend on timing run in virtual time, over in-memory connections.

// virtualNetwork is an in-memory network that counts dial attempts.
type virtualNetwork struct {
	*memnet.Network
	dials atomic.Int64
}

// inVirtualTime runs a test in virtual time, and waits for all its goroutines to end.
func inVirtualTime(t *testing.T, story func(*testing.T, *virtualNetwork)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) { story(t, &virtualNetwork{Network: memnet.New(1)}) })
}

func (n *virtualNetwork) listen(t *testing.T, id raft.ServerID) net.Listener {
	t.Helper()
	listener, err := n.Listen(id)
	require.NoError(t, err)
	return listener
}

// start starts a transport with the default timeouts. adapt, if not nil, changes its options.
func (n *virtualNetwork) start(t *testing.T, id raft.ServerID, adapt func(*tcp.Options)) (*tcp.Transport, *recorder) {
	t.Helper()
	return startOn(t, n.listen(t, id), id, func(o *tcp.Options) {
		o.KeepaliveInterval, o.BackoffMin, o.BackoffMax = 0, 0, 0
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			n.dials.Add(1)
			return n.DialAddress(ctx, address)
		}
		if adapt != nil {
			adapt(o)
		}
	})
}

func virtualMember(id raft.ServerID) raft.Member {
	return raft.Member{ID: id, Address: memnet.Address(id)}
}

func TestKeepalivesKeepAnIdleConnectionOpen(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		n.start(t, 2, nil)
		a, lost := n.start(t, 1, nil)
		a.SetPeers([]raft.Member{virtualMember(2)})
		time.Sleep(time.Hour)
		require.EqualValues(t, 3, n.dials.Load(), "one dial for each lane")
		require.Zero(t, lost.unreachableCount(2))
		require.True(t, a.Status().Peers[0].Connected)
	})
}

// A peer that closes its connections is reported immediately, even if there is nothing to send to it.
func TestPeerThatClosesIsReportedAtOnce(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		b, _ := n.start(t, 2, nil)
		a, lost := n.start(t, 1, func(o *tcp.Options) { o.BackoffMin, o.BackoffMax = time.Hour, time.Hour })
		a.SetPeers([]raft.Member{virtualMember(2)})
		time.Sleep(time.Second)
		require.True(t, a.Status().Peers[0].Connected)
		require.Zero(t, lost.unreachableCount(2))
		require.NoError(t, b.Close())
		synctest.Wait()
		require.Positive(t, lost.unreachableCount(2))
	})
}

func TestSlowReaderIsNotDisconnected(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		// The peer reads nothing, but still sends keepalives.
		release := make(chan struct{})
		_, handshakes := startFakePeerOn(t, n.listen(t, 2), 2, func(conn net.Conn, _ *wire.FrameReader, _ wire.Lane) {
			ticker := time.NewTicker(time.Second)
			defer ticker.Stop()
			for {
				select {
				case <-release:
					return
				case <-ticker.C:
					if _, err := conn.Write(wire.AppendKeepalive(nil)); err != nil {
						return
					}
				}
			}
		})
		defer close(release)
		a, r := n.start(t, 1, func(o *tcp.Options) { o.EntriesBytesMax = 8 << 20 })
		a.SetPeers([]raft.Member{virtualMember(2)})
		synctest.Wait()
		require.Equal(t, 3, handshakes())
		m := appendOf(1, 2, 5, 1<<19)
		for r.unreachableCount(2) == 0 { // Send until the queue is full.
			a.Send([]raft.Message{m})
			synctest.Wait()
		}
		time.Sleep(time.Hour)
		require.Equal(t, 3, handshakes(), "no connection was given up")
		s := a.Status()
		require.LessOrEqual(t, s.QueuedBytes, int64(8<<20))
		require.Positive(t, s.QueuedBytes)
	})
}

func TestDiallingNeverBecomesABusyLoop(t *testing.T) {
	const pause = 20 * time.Millisecond
	for name, serve := range map[string]bool{"refused": false, "closed after the handshake": true} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
				if serve {
					startFakePeerOn(t, n.listen(t, 2), 2, func(net.Conn, *wire.FrameReader, wire.Lane) {})
				}
				a, _ := n.start(t, 1, func(o *tcp.Options) {
					o.BackoffMin, o.BackoffMax = pause, 2*pause
					dial := o.Dial
					o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
						conn, err := dial(ctx, address)
						if !serve {
							err = syscall.ECONNREFUSED
						}
						return conn, err
					}
				})
				a.SetPeers([]raft.Member{virtualMember(2)})
				time.Sleep(20 * pause)
				require.GreaterOrEqual(t, n.dials.Load(), int64(3*20/2), "three lanes, no pause longer than the longest")
				require.LessOrEqual(t, n.dials.Load(), int64(3*20*2), "no pause shorter than half of the shortest")
			})
		})
	}
}

// narrowConn reads 125,000 bytes a second, which is 1 Mbit/s.
type narrowConn struct{ net.Conn }

func (c narrowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), 12_500)])
	time.Sleep(time.Duration(n) * time.Second / 125_000)
	return n, err
}

func wholeChunk(q transport.ChunkRequest) (transport.Chunk, error) {
	return transport.Chunk{Offset: q.Offset, Bytes: make([]byte, q.BytesMax)}, nil
}

func TestChunksMayTakeLongerThanTheIdleTimeout(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		_, served := n.start(t, 2, nil)
		served.serveChunk = wholeChunk
		a, _ := n.start(t, 1, func(o *tcp.Options) {
			dial := o.Dial
			o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				conn, err := dial(ctx, address)
				return narrowConn{conn}, err
			}
		})
		a.SetPeers([]raft.Member{virtualMember(2)})
		var fetches sync.WaitGroup
		for range 4 {
			fetches.Go(func() {
				_, err := a.FetchChunk(t.Context(), virtualMember(2), transport.ChunkRequest{BytesMax: transport.ChunkBytesMax})
				assert.NoError(t, err)
			})
		}
		fetches.Wait()
		require.EqualValues(t, 3, n.dials.Load(), "one dial for each lane")
	})
}

func TestConnectionIsClosedIfThePeerFallsSilentDuringAChunk(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		_, served := n.start(t, 2, nil)
		served.serveChunk = wholeChunk
		conn, err := n.DialAddress(t.Context(), memnet.Address(2))
		require.NoError(t, err)
		defer conn.Close() //nolint:errcheck // test cleanup
		sent := wire.AppendHello(nil, hello(1, 2, wire.LaneChunks))
		for id := range uint64(4) {
			sent = wire.AppendChunkRequest(sent, wire.ChunkRequest{ID: id, BytesMax: transport.ChunkBytesMax})
		}
		_, err = conn.Write(sent)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		received, _ := io.Copy(io.Discard, conn) // A closed connection may end with an error.
		require.Positive(t, received)
		require.Less(t, received, int64(4*transport.ChunkBytesMax))
	})
}
