package tcp_test

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
	"github.com/oarlock/oarlock/transport/tcp"
)

// currentServer is a transport with the handler of a server, which learns of refused releases.
type currentServer struct {
	*tcp.Transport
	problemRecorder // has the problems of the network
	refusals        problemRecorder
}

func (s *currentServer) ReleaseRefused(peer raft.ServerID, problem error) {
	s.refusals.PeerTrouble(peer, raft.StoreID{}, problem)
}

// startCurrent starts server 1.
func startCurrent(t *testing.T, n *virtualNetwork) *currentServer {
	o := tcp.Options{Local: localOf(1), Listener: n.listen(t, 1), Dial: n.DialAddress}
	o.Local.Address = memnet.Address(1)
	s := new(currentServer)
	var err error
	s.Transport, err = tcp.New(o)
	require.NoError(t, err)
	require.NoError(t, s.Start(s))
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// olderServer is a transport of server 2 whose handshakes name another release.
type olderServer struct {
	*tcp.Transport
	recorder
}

func startOlder(t *testing.T, n *virtualNetwork, release string, run raft.RunID) *olderServer {
	o := tcp.Options{Local: localOf(2), Listener: olderListener{n.listen(t, 2), release}}
	o.Local.Address, o.Local.Run = memnet.Address(2), run
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := n.DialAddress(ctx, address)
		if err != nil {
			return nil, err
		}
		return &olderConn{Conn: conn, release: release}, nil
	}
	s := new(olderServer)
	var err error
	s.Transport, err = tcp.New(o)
	require.NoError(t, err)
	require.NoError(t, s.Start(s))
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

type olderListener struct {
	net.Listener
	release string
}

func (l olderListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &olderConn{Conn: conn, release: l.release}, nil
}

// olderConn replaces the release in the handshake, which is its first write.
type olderConn struct {
	net.Conn
	release string
	greeted atomic.Bool
}

func (c *olderConn) Write(p []byte) (int, error) {
	if c.greeted.Swap(true) {
		return c.Conn.Write(p)
	}
	f, err := wire.NewFrameReader(bytes.NewReader(bytes.TrimPrefix(p, []byte(wire.PeerMagic))), wire.HandshakeBytesMax).Next()
	if err != nil {
		return 0, err
	}
	changed := p
	if h, err := wire.DecodeHello(f); err == nil {
		h.From.Release = c.release
		changed = wire.AppendHello(nil, h)
	} else if w, err := wire.DecodeAnswer(f); err == nil {
		w.From.Release = c.release
		changed = wire.AppendWelcome(nil, w)
	}
	_, err = c.Conn.Write(changed)
	return len(p), err
}

// lead sends heartbeats and entries in both directions for the duration d, beginning at once.
func lead(current *currentServer, older *olderServer, d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		current.Send([]raft.Message{heartbeat(1, 2), appendOf(1, 2, 8, 10)})
		older.Send([]raft.Message{heartbeat(2, 1), appendOf(2, 1, 8, 10)})
	}
}

// peerLists has the ways in which servers 1 and 2 can know each other. A joining server lacks its leader, for example.
var peerLists = map[string]func(current, older transport.Transport){
	"both dial": func(current, older transport.Transport) {
		current.SetPeers([]raft.Member{virtualMember(2)})
		older.SetPeers([]raft.Member{virtualMember(1)})
	},
	"the current server dials": func(current, _ transport.Transport) { current.SetPeers([]raft.Member{virtualMember(2)}) },
	"the older server dials":   func(_, older transport.Transport) { older.SetPeers([]raft.Member{virtualMember(1)}) },
}

// The handshake of 0.10.0 names no release.
var refusalOfUnnamed = wire.RefuseRelease(1, 2, "").Reason

func TestOutdatedServerIsRefusedBeforeAnyMessagePasses(t *testing.T) {
	for name, connect := range peerLists {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
				current, older := startCurrent(t, n), startOlder(t, n, "", 7)
				connect(current, older)
				lead(current, older, time.Minute)
				require.Zero(t, current.count())
				require.Zero(t, older.count())
				require.Equal(t, []string{refusalOfUnnamed}, current.refusals.takeProblems())
				require.Empty(t, current.takeProblems(), "the network works")

				require.NoError(t, older.Close())
				time.Sleep(9 * time.Second)
				require.Equal(t, []string{""}, current.refusals.takeProblems(), "the problem ends with the process")
			})
		})
	}
}

func TestOutdatedServerLearnsWhyItIsRefused(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		current, older := startCurrent(t, n), startOlder(t, n, "", 7)
		peerLists["both dial"](current, older)
		time.Sleep(time.Second)
		require.Contains(t, older.Status().Peers[0].Error, "server 2 runs oarlock 0.10.0 or earlier, but server 1 runs "+wire.Release)
		require.Contains(t, older.Status().Peers[0].Error, "upgrade to "+wire.PeerReleaseMin+" first, or stop all servers")
	})
}

func TestEachProcessRunOfAServerIsJudgedByItsOwnRelease(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		current := startCurrent(t, n)
		for i, c := range []struct{ release, problem string }{
			{"", refusalOfUnnamed}, {wire.PeerReleaseMin, ""}, {"", refusalOfUnnamed}, {wire.Release, ""},
		} {
			older, before := startOlder(t, n, c.release, raft.RunID(i+1)), current.count()
			peerLists["both dial"](current, older)
			lead(current, older, 3*time.Second)
			require.Equal(t, c.problem == "", current.count() > before, "run %d", i)
			require.Equal(t, c.problem == "", older.count() > 0, "run %d", i)
			require.Equal(t, []string{c.problem}, current.refusals.takeProblems(), "run %d", i)
			require.NoError(t, older.Close())
			time.Sleep(time.Millisecond)
		}
	})
}

func TestRefusalByALaterReleaseIsAProblemToo(t *testing.T) {
	refusal := &wire.Refused{Code: wire.RefusedRelease, Reason: "server 1 is too old"}
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		listener := n.listen(t, 2)
		defer func() { require.NoError(t, listener.Close()) }()
		go func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				if _, err := conn.Read(make([]byte, wire.HandshakeBytesMax)); err == nil {
					conn.Write(wire.AppendRefused(nil, refusal)) //nolint:errcheck // the test checks what arrives
				}
				conn.Close() //nolint:errcheck // test cleanup
			}
		}()
		current := startCurrent(t, n)
		current.SetPeers([]raft.Member{virtualMember(2)})
		time.Sleep(time.Minute)
		require.Equal(t, []string{refusal.Reason}, current.refusals.takeProblems())
	})
}
