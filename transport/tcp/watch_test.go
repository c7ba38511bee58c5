package tcp_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/tcp"
)

// complainer is a recorder that wants to know of trouble.
type complainer struct {
	recorder
	mu       sync.Mutex
	troubles []string // an empty one: it is over
}

func (c *complainer) PeerTrouble(_ raft.ServerID, _ raft.StoreID, trouble error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	text := ""
	if trouble != nil {
		text = trouble.Error()
	}
	c.troubles = append(c.troubles, text)
}

// told returns everything that was told since the last call.
func (c *complainer) told() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := c.troubles
	c.troubles = nil
	return all
}

// path is one direction between two servers.
type path struct {
	cut   atomic.Bool // nothing passes that was not connected before
	small atomic.Bool // only small packets pass
}

// tunnel is a connection through a path. Like TCP, it delivers nothing after a packet that was lost, and repeats that one for ever.
type tunnel struct {
	net.Conn
	path *path
	lost atomic.Bool
}

func (c *tunnel) Write(p []byte) (int, error) {
	if c.path.small.Load() && len(p) > 1400 {
		c.lost.Store(true)
	}
	if c.lost.Load() {
		return len(p), nil // the system's buffer takes it
	}
	return c.Conn.Write(p)
}

// pair runs two servers, the paths between which can be damaged.
func pair(t *testing.T, n *network) (transports [2]*tcp.Transport, handlers [2]*complainer, paths [2]*path) {
	for k := range 2 {
		id := raft.ServerID(k + 1)
		paths[k], handlers[k] = new(path), new(complainer)
		o := tcp.Options{Local: local(id), Listener: n.listen(t, id)}
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			if paths[k].cut.Load() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			conn, err := n.DialAddress(ctx, address)
			if err != nil {
				return nil, err
			}
			return &tunnel{Conn: conn, path: paths[k]}, nil
		}
		var err error
		transports[k], err = tcp.New(o)
		require.NoError(t, err)
		require.NoError(t, transports[k].Start(handlers[k]))
		t.Cleanup(func() { require.NoError(t, transports[k].Close()) })
	}
	transports[0].SetPeers([]raft.Member{at(2)})
	transports[1].SetPeers([]raft.Member{at(1)})
	return transports, handlers, paths
}

// replicates sends what a leader sends, for so long: heartbeats, and entries that are repeated until they arrive.
func replicates(from *tcp.Transport, size int, d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		from.Send([]raft.Message{heartbeat(1, 2), appendOf(1, 2, 8, size)})
	}
}

func TestPathThatLosesLargePacketsIsNamedAtBothEnds(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *network) {
		transports, handlers, paths := pair(t, n)
		replicates(transports[0], 50_000, 30*time.Second)
		require.Empty(t, handlers[0].told())
		require.Empty(t, handlers[1].told())

		paths[0].small.Store(true)
		replicates(transports[0], 100, 30*time.Second)
		require.Empty(t, handlers[0].told(), "what is small passes")
		replicates(transports[0], 50_000, 60*time.Second)
		for k, words := range []string{"heartbeats to server 2 arrive, but", "heartbeats from server 1 arrive, but its entries do not"} {
			told := handlers[k].told()
			require.Len(t, told, 1, "it is told once")
			require.Contains(t, told[0], words)
			require.Contains(t, told[0], "ping -M do -s 1472")
			require.Equal(t, told[0], transports[k].Status().Peers[0].Trouble)
		}

		paths[0].small.Store(false)
		replicates(transports[0], 50_000, 30*time.Second)
		for k := range 2 {
			require.Equal(t, []string{""}, handlers[k].told(), "it is over by itself")
			require.Empty(t, transports[k].Status().Peers[0].Trouble)
		}
	})
}

func TestDirectionInWhichNoConnectionIsMadeIsNamedAtBothEnds(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *network) {
		transports, handlers, paths := pair(t, n)
		time.Sleep(30 * time.Second)
		paths[0].cut.Store(true)
		time.Sleep(time.Minute)
		require.Empty(t, handlers[0].told(), "connections that stand go on")

		require.NoError(t, transports[0].Close()) // and server 1 starts anew
		o := tcp.Options{Local: local(1), Listener: n.listen(t, 1), Dial: func(ctx context.Context, _ string) (net.Conn, error) {
			if paths[0].cut.Load() {
				<-ctx.Done()
				return nil, errors.New("i/o timeout")
			}
			return n.DialAddress(ctx, at(2).Address)
		}}
		again, err := tcp.New(o)
		require.NoError(t, err)
		handler := new(complainer)
		require.NoError(t, again.Start(handler))
		defer again.Close()
		again.SetPeers([]raft.Member{at(2)})
		time.Sleep(time.Minute)
		told := strings.Join(handler.told(), "\n")
		require.Contains(t, told, "server 2 reaches this server, but this server does not reach it")
		require.Contains(t, told, "i/o timeout")
		require.Contains(t, strings.Join(handlers[1].told(), "\n"), "server 1 does not reach this server")

		paths[0].cut.Store(false)
		time.Sleep(30 * time.Second)
		require.Equal(t, []string{""}, handler.told())
		require.Equal(t, []string{""}, handlers[1].told())
	})
}
