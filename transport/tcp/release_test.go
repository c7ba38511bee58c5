package tcp_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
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

func startCurrent(t *testing.T, n *virtualNetwork, id raft.ServerID, adapt func(*tcp.Options)) *currentServer {
	o := tcp.Options{Local: localOf(id), Listener: n.listen(t, id), Dial: n.DialAddress}
	o.Local.Address = memnet.Address(id)
	if adapt != nil {
		adapt(&o)
	}
	s := new(currentServer)
	var err error
	s.Transport, err = tcp.New(o)
	require.NoError(t, err)
	require.NoError(t, s.Start(s))
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// olderRelease describes a process of server 2.
type olderRelease struct {
	handshake string // the release in its handshakes; empty up to 0.10.0
	version   string // the version with which it answers a survey
	run       raft.RunID
	dialsFail *atomic.Bool // may be nil
}

// olderServer is a transport that imitates an olderRelease.
type olderServer struct {
	*tcp.Transport
	recorder
	t         *testing.T
	version   string
	questions atomic.Int64
}

func startOlder(t *testing.T, n *virtualNetwork, r olderRelease) *olderServer {
	o := tcp.Options{Local: localOf(2), Listener: olderListener{n.listen(t, 2), r.handshake}}
	o.Local.Address, o.Local.Run = memnet.Address(2), r.run
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if r.dialsFail != nil && r.dialsFail.Load() {
			return nil, context.DeadlineExceeded
		}
		conn, err := n.DialAddress(ctx, address)
		if err != nil {
			return nil, err
		}
		return &olderConn{Conn: conn, release: r.handshake}, nil
	}
	s := &olderServer{t: t, version: r.version}
	var err error
	s.Transport, err = tcp.New(o)
	require.NoError(t, err)
	require.NoError(t, s.Start(s))
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// Receive answers surveys, and records all other messages.
func (s *olderServer) Receive(messages []raft.Message) {
	for _, m := range messages {
		if m.Type != raft.MessageNotice || m.Notice[0] != wire.TopicSurvey {
			s.recorder.Receive([]raft.Message{m})
			continue
		}
		s.questions.Add(1)
		body, err := wire.EncodeClientValue(&wire.SurveyResponse{Report: wire.ReplicaReport{Host: &wire.HostReport{Version: s.version}}})
		if err != nil {
			s.t.Error(err)
		}
		s.Send([]raft.Message{{
			Type: raft.MessageNotice, Group: m.Group, From: m.To, To: m.From, ToStore: m.FromStore, Notice: append([]byte{wire.TopicReport}, body...),
		}})
	}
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

// raftMessages counts the received messages that are not notices.
func (r *recorder) raftMessages() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(r.messages), func(m raft.Message) bool { return m.Type == raft.MessageNotice }))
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

var refusalOf090 = wire.RefuseRelease(1, 2, "0.9.0").Reason

func TestOutdatedServerIsRefusedBeforeAnyMessagePasses(t *testing.T) {
	for name, connect := range peerLists {
		for how, r := range map[string]olderRelease{
			"in a survey": {version: "0.9.0", run: 7}, "without a run id": {version: "0.9.0"}, "in the handshake": {handshake: "0.9.0", run: 7},
		} {
			t.Run(name+"/"+how, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
					current, older := startCurrent(t, n, 1, nil), startOlder(t, n, r)
					connect(current, older)
					lead(current, older, time.Minute)
					require.Zero(t, current.count())
					require.Zero(t, older.count())
					require.Equal(t, []string{refusalOf090}, current.refusals.takeProblems())
					require.Empty(t, current.takeProblems(), "the network works")

					require.NoError(t, older.Close())
					time.Sleep(9 * time.Second)
					require.Equal(t, []string{""}, current.refusals.takeProblems(), "the problem ends with the process")
				})
			})
		}
	}
}

func TestOutdatedServerLearnsWhyItIsRefused(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		current, older := startCurrent(t, n, 1, nil), startOlder(t, n, olderRelease{version: "0.9.0", run: 7})
		peerLists["both dial"](current, older)
		time.Sleep(time.Second)
		asked := older.questions.Load()
		time.Sleep(time.Minute)
		require.Contains(t, older.Status().Peers[0].Error, "server 2 runs oarlock 0.9.0, but server 1 runs "+wire.Release)
		require.Contains(t, older.Status().Peers[0].Error, "upgrade to 0.10.0 first, or stop all servers")
		require.Equal(t, asked, older.questions.Load(), "a refused run is not asked again")
	})
}

func TestPreviousReleaseLosesNoMessageWhileItIsAsked(t *testing.T) {
	for name, connect := range peerLists {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
				current, older := startCurrent(t, n, 1, nil), startOlder(t, n, olderRelease{version: "0.10.0-dev+0373368d0000", run: 7})
				connect(current, older)
				lead(current, older, time.Millisecond) // It sends once, and then 50 ms of virtual time pass.
				// A server that does not dial can send only once the other's connection has arrived.
				if name != "the older server dials" {
					require.Equal(t, 2, older.raftMessages())
				}
				if name != "the current server dials" {
					require.Equal(t, 2, current.raftMessages())
				}
				asked := older.questions.Load()
				lead(current, older, time.Minute)
				require.Equal(t, asked, older.questions.Load())
				require.Empty(t, current.takeProblems())
				require.Empty(t, current.refusals.takeProblems())
			})
		})
	}
}

func TestEachProcessRunOfAServerIsJudgedByItsOwnRelease(t *testing.T) {
	for name, step := range map[string]raft.RunID{"with run ids": 1, "without run ids": 0} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
				current := startCurrent(t, n, 1, nil)
				for i, c := range []struct {
					olderRelease
					problems []string
					accepted bool
				}{
					{olderRelease{version: "0.9.0"}, []string{refusalOf090}, false},
					{olderRelease{version: "0.10.0"}, []string{""}, true},
					{olderRelease{version: "0.9.0"}, []string{refusalOf090}, false},
					{olderRelease{handshake: wire.Release}, []string{""}, true},
				} {
					c.run = step * raft.RunID(i+1)
					older, before := startOlder(t, n, c.olderRelease), current.count()
					peerLists["both dial"](current, older)
					lead(current, older, 3*time.Second)
					require.Equal(t, c.accepted, current.count() > before, "run %d", i)
					require.Equal(t, c.accepted, older.count() > 0, "run %d", i)
					require.Equal(t, c.problems, current.refusals.takeProblems(), "run %d", i)
					require.Equal(t, c.handshake == "", older.questions.Load() > 0, "run %d", i)
					require.NoError(t, older.Close())
					time.Sleep(time.Millisecond)
				}
			})
		})
	}
}

func TestPreviousReleaseThatCannotConnectBackIsANetworkProblem(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		var dialsFail atomic.Bool
		dialsFail.Store(true)
		current, older := startCurrent(t, n, 1, nil), startOlder(t, n, olderRelease{version: "0.10.0", run: 7, dialsFail: &dialsFail})
		peerLists["both dial"](current, older)
		lead(current, older, time.Minute)
		problems := current.takeProblems()
		require.Len(t, problems, 1)
		require.Contains(t, problems[0], "needs a connection in each direction")

		dialsFail.Store(false)
		lead(current, older, 3*time.Second)
		require.Equal(t, []string{""}, current.takeProblems())
		require.NotZero(t, current.raftMessages())
		require.NotZero(t, older.raftMessages())
	})
}

func TestMessagesThatWaitForAReleaseAreLimited(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		var dialsFail atomic.Bool
		dialsFail.Store(true)
		current := startCurrent(t, n, 1, func(o *tcp.Options) {
			o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				if dialsFail.Load() {
					return nil, context.DeadlineExceeded
				}
				return n.DialAddress(ctx, address)
			}
		})
		older := startOlder(t, n, olderRelease{version: "0.10.0", run: 7})
		peerLists["both dial"](current, older)
		const sent, noticeBytes = 100, 100 << 10
		for range sent {
			time.Sleep(300 * time.Millisecond)
			older.Send([]raft.Message{{Type: raft.MessageNotice, Group: 1, From: 2, To: 1, Notice: make([]byte, noticeBytes)}})
		}
		require.Zero(t, current.count())
		require.Contains(t, current.Status().Peers[0].Trouble, "server 2 reaches this server, but this server does not reach it")
		dialsFail.Store(false)
		time.Sleep(3 * time.Second)
		require.NotZero(t, current.count())
		require.Less(t, current.count(), sent/5)
	})
}

func TestSnapshotIsNotServedBeforeTheReleaseIsKnown(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		for _, c := range []struct {
			olderRelease
			want error
		}{
			{olderRelease{version: "0.9.0", run: 7}, transport.ErrUnreachable},
			{olderRelease{version: "0.10.0", run: 8}, transport.ErrChunkRefused}, // The request has reached the handler.
		} {
			current, older := startCurrent(t, n, 1, nil), startOlder(t, n, c.olderRelease)
			peerLists["the older server dials"](current, older)
			time.Sleep(time.Second)
			require.Zero(t, older.questions.Load())
			request := transport.ChunkRequest{Snapshot: raft.SnapshotMeta{Group: 1, Index: 5, Term: 1}, BytesMax: 1}
			_, err := older.FetchChunk(t.Context(), raft.Member{ID: 1}, request)
			require.ErrorIs(t, err, c.want)
			require.NotZero(t, older.questions.Load())
			require.NoError(t, errors.Join(current.Close(), older.Close()))
		}
	})
}

// A program can use the transport without a server, and then answers no survey.
func TestPeerIsNotAskedIfTheHandlerIsNotAServer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
		current, received := n.start(t, 1, nil)
		older := startOlder(t, n, olderRelease{run: 7})
		peerLists["both dial"](current, older)
		requireDelivery(t, current, 1, &older.recorder, 2)
		requireDelivery(t, older.Transport, 2, received, 1)
		require.Zero(t, older.questions.Load())
	})
}

func TestServerWithAnOldProtocolIsRefusedInEitherDirection(t *testing.T) {
	refusal := wire.RefuseRelease(1, 2, "0.2.0 or earlier")
	t.Run("it dials", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, n *virtualNetwork) {
			current, old := startCurrent(t, n, 1, nil), hello(2, 1, wire.LaneControl)
			old.VersionMin, old.VersionMax, old.From.Release = 1, 3, ""
			conn, err := n.Dial(t.Context(), 1)
			require.NoError(t, err)
			_, err = conn.Write(wire.AppendHello(nil, old))
			require.NoError(t, err)
			answer, err := wire.NewFrameReader(conn, wire.HandshakeBytesMax).Next()
			require.NoError(t, err)
			require.NoError(t, conn.Close())
			_, err = wire.DecodeAnswer(answer)
			require.Equal(t, refusal, err)
			time.Sleep(2 * time.Second)
			require.Equal(t, []string{refusal.Reason}, current.refusals.takeProblems())
		})
	})
	t.Run("it is dialled", func(t *testing.T) {
		require.Equal(t, []string{refusal.Reason}, problemsAfterRefusals(t, &wire.Refused{Code: wire.RefusedVersion, Reason: "no common version"}))
	})
}

func TestRefusalByALaterReleaseIsAProblemToo(t *testing.T) {
	const reason = "server 1 is too old"
	require.Equal(t, []string{reason}, problemsAfterRefusals(t, &wire.Refused{Code: wire.RefusedRelease, Reason: reason}))
}

// problemsAfterRefusals returns the problems of a server whose peer has answered every hello with the refusal.
func problemsAfterRefusals(t *testing.T, refusal *wire.Refused) (problems []string) {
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
		current := startCurrent(t, n, 1, nil)
		current.SetPeers([]raft.Member{virtualMember(2)})
		time.Sleep(time.Minute)
		problems = current.refusals.takeProblems()
	})
	return problems
}
