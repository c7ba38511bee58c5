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

// problemRecorder is a recorder that also records network problems.
type problemRecorder struct {
	recorder
	mu       sync.Mutex
	problems []string // An empty string means that the problem was resolved.
}

func (c *problemRecorder) PeerTrouble(_ raft.ServerID, _ raft.StoreID, problem error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	text := ""
	if problem != nil {
		text = problem.Error()
	}
	c.problems = append(c.problems, text)
}

// takeProblems returns the problems that were reported since the last call.
func (c *problemRecorder) takeProblems() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := c.problems
	c.problems = nil
	return all
}

// pathFaults holds the faults of one direction between two servers.
type pathFaults struct {
	dialsHang         atomic.Bool // New connections hang, but existing ones keep working.
	dropsLargePackets atomic.Bool // Only small packets pass.
}

// faultyConn is a connection that is subject to pathFaults. Like TCP, it delivers nothing after a packet that is always
// lost.
type faultyConn struct {
	net.Conn
	path *pathFaults
	lost atomic.Bool
}

func (c *faultyConn) Write(p []byte) (int, error) {
	if c.path.dropsLargePackets.Load() && len(p) > 1400 {
		c.lost.Store(true)
	}
	if c.lost.Load() {
		return len(p), nil // The write succeeds, because the kernel would buffer the data.
	}
	return c.Conn.Write(p)
}

// startFaultyPair starts two servers whose paths to each other can be damaged.
func startFaultyPair(t *testing.T, n *virtualNetwork) (transports [2]*tcp.Transport, handlers [2]*problemRecorder, paths [2]*pathFaults) {
	for k := range 2 {
		id := raft.ServerID(k + 1)
		paths[k], handlers[k] = new(pathFaults), new(problemRecorder)
		o := tcp.Options{Local: localOf(id), Listener: n.listen(t, id)}
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			if paths[k].dialsHang.Load() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			conn, err := n.DialAddress(ctx, address)
			if err != nil {
				return nil, err
			}
			return &faultyConn{Conn: conn, path: paths[k]}, nil
		}
		var err error
		transports[k], err = tcp.New(o)
		require.NoError(t, err)
		require.NoError(t, transports[k].Start(handlers[k]))
		t.Cleanup(func() { require.NoError(t, transports[k].Close()) })
	}
	transports[0].SetPeers([]raft.Member{virtualMember(2)})
	transports[1].SetPeers([]raft.Member{virtualMember(1)})
	return transports, handlers, paths
}

// sendLeaderTraffic sends heartbeats and appends of the given size for the duration d.
func sendLeaderTraffic(from *tcp.Transport, size int, d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		from.Send([]raft.Message{heartbeat(1, 2), appendOf(1, 2, 8, size)})
	}
}

func TestLossOfLargePacketsIsReportedOnBothServers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		transports, handlers, paths := startFaultyPair(t, n)
		sendLeaderTraffic(transports[0], 50_000, 30*time.Second)
		require.Empty(t, handlers[0].takeProblems())
		require.Empty(t, handlers[1].takeProblems())

		paths[0].dropsLargePackets.Store(true)
		sendLeaderTraffic(transports[0], 100, 30*time.Second)
		require.Empty(t, handlers[0].takeProblems(), "what is small passes")
		sendLeaderTraffic(transports[0], 50_000, 60*time.Second)
		for k, words := range []string{"heartbeats to server 2 arrive, but", "heartbeats from server 1 arrive, but its entries do not"} {
			reported := handlers[k].takeProblems()
			require.Len(t, reported, 1, "it is told once")
			require.Contains(t, reported[0], words)
			require.Contains(t, reported[0], "ping -M do -s 1472")
			require.Equal(t, reported[0], transports[k].Status().Peers[0].Trouble)
		}

		paths[0].dropsLargePackets.Store(false)
		sendLeaderTraffic(transports[0], 50_000, 30*time.Second)
		for k := range 2 {
			require.Equal(t, []string{""}, handlers[k].takeProblems(), "it is over by itself")
			require.Empty(t, transports[k].Status().Peers[0].Trouble)
		}
	})
}

func TestOneWayConnectivityIsReportedOnBothServers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		transports, handlers, paths := startFaultyPair(t, n)
		time.Sleep(30 * time.Second)
		paths[0].dialsHang.Store(true)
		time.Sleep(time.Minute)
		require.Empty(t, handlers[0].takeProblems(), "connections that stand go on")

		require.NoError(t, transports[0].Close()) // Restart server 1, so that it must dial again.
		o := tcp.Options{Local: localOf(1), Listener: n.listen(t, 1), Dial: func(ctx context.Context, _ string) (net.Conn, error) {
			if paths[0].dialsHang.Load() {
				<-ctx.Done()
				return nil, errors.New("i/o timeout")
			}
			return n.DialAddress(ctx, virtualMember(2).Address)
		}}
		again, err := tcp.New(o)
		require.NoError(t, err)
		handler := new(problemRecorder)
		require.NoError(t, again.Start(handler))
		defer again.Close()
		again.SetPeers([]raft.Member{virtualMember(2)})
		time.Sleep(time.Minute)
		reported := strings.Join(handler.takeProblems(), "\n")
		require.Contains(t, reported, "server 2 reaches this server, but this server does not reach it")
		require.Contains(t, reported, "i/o timeout")
		require.Contains(t, strings.Join(handlers[1].takeProblems(), "\n"), "server 1 does not reach this server")

		paths[0].dialsHang.Store(false)
		time.Sleep(30 * time.Second)
		require.Equal(t, []string{""}, handler.takeProblems())
		require.Equal(t, []string{""}, handlers[1].takeProblems())
	})
}
