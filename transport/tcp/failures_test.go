package tcp_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

func TestUnresponsivePeerTimesOutAndIsRedialled(t *testing.T) {
	// The peer completes the handshake and then neither reads nor writes, like a machine that has lost power.
	release := make(chan struct{})
	address, handshakes := startFakePeer(t, 2, func(net.Conn, *wire.FrameReader, wire.Lane) { <-release })
	defer close(release)
	a, r := start(t, 1, func(o *tcp.Options) { o.IdleTimeout = 100 * time.Millisecond })
	a.SetPeers([]raft.Member{member(2, address)})
	eventually(t, "the handshakes", func() bool { return handshakes() >= 3 })
	// Send more than the socket buffers hold, so that the writer is blocked when the connection times out.
	m := appendOf(1, 2, 5, 1<<19)
	for range 100 {
		a.Send([]raft.Message{m})
	}
	eventually(t, "the loss is reported and another attempt made", func() bool { return r.unreachableCount(2) > 0 && handshakes() >= 6 })
	eventually(t, "what was queued is let go", func() bool { return a.Status().QueuedBytes == 0 })
	require.Positive(t, a.Status().DroppedMessages)
}

func TestIdleInboundConnectionIsClosed(t *testing.T) {
	b, _ := start(t, 2, func(o *tcp.Options) { o.IdleTimeout = 100 * time.Millisecond })
	conn, _, _, err := dialAsServer(t, b.Address(), hello(1, 2, wire.LaneControl))
	require.NoError(t, err)
	requireClosed(t, conn, "a dialler that is silent")
}

// failingListener fails a given number of Accept calls before it works.
type failingListener struct {
	net.Listener
	failures atomic.Int64
	calls    atomic.Int64
}

func (l *failingListener) Accept() (net.Conn, error) {
	l.calls.Add(1)
	if l.failures.Add(-1) >= 0 {
		return nil, &net.OpError{Op: "accept", Err: syscall.EMFILE}
	}
	return l.Listener.Accept()
}

func TestListenerWithoutFileDescriptorsRecovers(t *testing.T) {
	l := &failingListener{}
	l.failures.Store(4)
	since := time.Now()
	b, received := start(t, 2, func(o *tcp.Options) {
		l.Listener = o.Listener
		o.Listener = l
	})
	a, _ := start(t, 1, nil)
	a.SetPeers([]raft.Member{member(2, b.Address())})
	requireDelivery(t, a, 1, received, 2)
	require.GreaterOrEqual(t, time.Since(since), 60*time.Millisecond, "it pauses between the attempts")
}

func TestStreamsReconnectAfterTheirConnectionsBreak(t *testing.T) {
	b, received := start(t, 2, nil)
	var mu sync.Mutex
	var conns []net.Conn
	a, _ := start(t, 1, func(o *tcp.Options) {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
			mu.Lock()
			defer mu.Unlock()
			conns = append(conns, conn)
			return conn, err
		}
	})
	a.SetPeers([]raft.Member{member(2, b.Address())})
	for range 5 {
		requireDelivery(t, a, 1, received, 2)
		mu.Lock()
		for _, conn := range conns {
			if conn != nil {
				conn.Close() //nolint:errcheck // some connections are closed already
			}
		}
		conns = nil
		mu.Unlock()
	}
	requireDelivery(t, a, 1, received, 2)
}

// breakingConn is a connection that breaks after a given number of bytes were read from it.
type breakingConn struct {
	net.Conn
	bytesLeft atomic.Int64
}

func (f *breakingConn) Read(p []byte) (int, error) {
	n, err := f.Conn.Read(p)
	if f.bytesLeft.Add(int64(-n)) < 0 {
		f.Conn.Close() //nolint:errcheck // the test wants the connection to fail
		return 0, errors.New("the connection breaks")
	}
	return n, err
}

func TestSnapshotDownloadResumesAfterABrokenConnection(t *testing.T) {
	snapshot := make([]byte, 3<<20)
	_, err := rand.Read(snapshot)
	require.NoError(t, err)
	b, served := start(t, 2, nil)
	var answered atomic.Int64
	served.serveChunk = func(q transport.ChunkRequest) (transport.Chunk, error) {
		end := min(len(snapshot), int(q.Offset)+q.BytesMax)
		answered.Add(int64(end) - q.Offset)
		return transport.Chunk{Offset: q.Offset, Bytes: snapshot[q.Offset:end], Last: end == len(snapshot)}, nil
	}
	a, _ := start(t, 1, func(o *tcp.Options) {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
			if err != nil {
				return nil, err
			}
			f := &breakingConn{Conn: conn}
			f.bytesLeft.Store(700_000)
			return f, nil
		}
	})
	a.SetPeers([]raft.Member{member(2, b.Address())})
	var got []byte
	broken := 0
	eventually(t, "the whole snapshot", func() bool {
		chunk, err := a.FetchChunk(context.Background(), raft.Member{ID: 2}, transport.ChunkRequest{Offset: int64(len(got)), BytesMax: 100_000})
		if err != nil {
			require.ErrorIs(t, err, transport.ErrUnreachable)
			broken++
			return false
		}
		got = append(got, chunk.Bytes...)
		return chunk.Last
	})
	require.True(t, bytes.Equal(snapshot, got))
	require.GreaterOrEqual(t, broken, 4)
	require.Less(t, answered.Load(), int64(len(snapshot)+(broken+1)*100_000), "nothing but the broken chunk came again")
}

func TestConcurrentFetchesEachGetTheirOwnChunk(t *testing.T) {
	b, served := start(t, 2, nil)
	var at atomic.Int64
	served.serveChunk = func(q transport.ChunkRequest) (transport.Chunk, error) {
		if at.Add(1) > 1 {
			return transport.Chunk{}, errors.New("two chunks are served at once on one lane")
		}
		defer at.Add(-1)
		return transport.Chunk{Offset: q.Offset, Bytes: bytes.Repeat([]byte{byte(q.Offset)}, q.BytesMax)}, nil
	}
	a, _ := start(t, 1, nil)
	a.SetPeers([]raft.Member{member(2, b.Address())})
	var wg sync.WaitGroup
	for i := range 50 {
		wg.Go(func() {
			chunk, err := a.FetchChunk(context.Background(), raft.Member{ID: 2}, transport.ChunkRequest{Offset: int64(i), BytesMax: 1000 + i})
			if err != nil || !bytes.Equal(chunk.Bytes, bytes.Repeat([]byte{byte(i)}, 1000+i)) {
				t.Errorf("fetch %d: %d bytes, %v", i, len(chunk.Bytes), err)
			}
		})
	}
	wg.Wait()
}

func TestAllStreamsWorkOverTLS(t *testing.T) {
	authority := testcluster.Sign(t, nil)
	config := testcluster.Sign(t, authority).Config(authority)
	clients := make(chan string, 1)
	secured := func(o *tcp.Options) {
		o.Listener = tls.NewListener(o.Listener, config)
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", address)
		}
		o.Clients = func(conn net.Conn) {
			defer conn.Close() //nolint:errcheck // test cleanup
			text, err := io.ReadAll(conn)
			clients <- string(text)
			if err != nil {
				clients <- err.Error()
			}
		}
	}
	b, received := start(t, 2, secured)
	received.serveChunk = func(q transport.ChunkRequest) (transport.Chunk, error) {
		return transport.Chunk{Offset: q.Offset, Bytes: make([]byte, q.BytesMax), Last: true}, nil
	}
	a, _ := start(t, 1, secured)
	a.SetPeers([]raft.Member{member(2, b.Address())})
	requireDelivery(t, a, 1, received, 2)
	before := received.count()
	m := appendOf(1, 2, 5, 1<<20-200)
	eventually(t, "a large append", func() bool {
		a.Send([]raft.Message{m})
		return received.count() > before
	})
	chunk, err := a.FetchChunk(context.Background(), raft.Member{ID: 2}, transport.ChunkRequest{BytesMax: transport.ChunkBytesMax})
	require.NoError(t, err)
	require.Len(t, chunk.Bytes, transport.ChunkBytesMax)

	client, err := tls.Dial("tcp", b.Address().String(), config)
	require.NoError(t, err)
	_, err = client.Write([]byte("\x94request"))
	require.NoError(t, err)
	require.NoError(t, client.Close())
	require.Equal(t, "\x94request", <-clients)

	plain := dial(t, b.Address())
	_, err = plain.Write(wire.AppendHello(nil, hello(1, 2, wire.LaneControl)))
	require.NoError(t, err)
	requireClosed(t, plain, "a peer without TLS")
}

func TestOptionsErrorNamesTheInvalidSetting(t *testing.T) {
	listener := testcluster.Listen(t)
	good := tcp.Options{Local: localOf(1), Listener: listener}
	require.NoError(t, good.Validate())
	for text, spoil := range map[string]func(*tcp.Options){
		"Listener":                           func(o *tcp.Options) { o.Listener = nil },
		"server id":                          func(o *tcp.Options) { o.Local.Server = 0 },
		"BlockBytesMax 2097152":              func(o *tcp.Options) { o.Local.BlockBytesMax = 2 << 20 },
		"EntriesBytesMax 1 must be at least": func(o *tcp.Options) { o.EntriesBytesMax = 1 },
		"IdleTimeout 1s must be at least":    func(o *tcp.Options) { o.IdleTimeout = time.Second },
		"BackoffMax 1ms must be at least":    func(o *tcp.Options) { o.BackoffMax = time.Millisecond },
		"KeepaliveInterval is negative":      func(o *tcp.Options) { o.KeepaliveInterval = -1 },
		"FrameBytesMax 2147483647 must not":  func(o *tcp.Options) { o.Local.FrameBytesMax = 1<<31 - 1 },
	} {
		o := good
		spoil(&o)
		_, err := tcp.New(o)
		require.ErrorContains(t, err, text)
	}
}
