// Package tcp implements the server-to-server transport over TCP, optionally with TLS. docs/format.md specifies the
// wire format.
//
// A server opens three connections to each peer, so that entries and snapshots do not delay votes and heartbeats. Each
// connection has its own send queue:
//
//	control   votes, heartbeats, responses, and all other messages except append requests
//	entries   append requests
//	chunks    requests for parts of snapshots, and their answers
//
// Chunk responses return on the connection that carried the request. A peer sends all other responses over its own
// outgoing connections. A server that connects without being in the peer list is called a visitor, and receives
// responses for as long as it stays connected.
package tcp

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/logqueue"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Transport implements transport.Transport. Make one with New.
type Transport struct {
	options Options
	foreign bool // Options.Dial was set
	log     *slog.Logger
	lines   *logqueue.Queue   // of log; nil if it is the caller's
	handler transport.Handler // set by Start, before any goroutine

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	wg     sync.WaitGroup

	peers atomic.Pointer[roster] // replaced as a whole, under mu
	since time.Time

	mu         sync.Mutex
	started    bool
	closed     bool
	accepted   map[net.Conn]struct{} // every connection that came in and is not a client's
	pending    map[string]int        // those of them that have not finished the handshake, by source
	pendings   int
	late       int // those of them that have a reserved file descriptor
	serving    int // those that have
	lost       map[who]struct{}
	visitors   map[who]*visitor
	handshakes uint64 // that came in so far
	answered   int    // those of them that have a peer
	troubles   map[*peer]error

	lostWake chan struct{}
	refusals rateLimit
	mistakes rateLimit

	sent, sentBytes, received, receivedBytes, dropped, refused atomic.Uint64
	queued                                                     atomic.Int64
}

var (
	_ transport.Transport      = (*Transport)(nil)
	_ transport.AddressChecker = (*Transport)(nil)
	_ transport.VisitTeller    = (*Transport)(nil)
)

// New returns a Transport that is inactive until Start is called. On success, the Transport takes ownership of
// options.Listener.
func New(options Options) (*Transport, error) {
	if err := options.Validate(); err != nil {
		return nil, err
	}
	t := &Transport{
		options:  options.withDefaults(),
		foreign:  options.Dial != nil,
		accepted: make(map[net.Conn]struct{}),
		pending:  make(map[string]int),
		lost:     make(map[who]struct{}),
		visitors: make(map[who]*visitor),
		troubles: make(map[*peer]error),
		since:    time.Now(),
		lostWake: make(chan struct{}, 1),
	}
	t.log, t.lines = logqueue.Wrap(t.options.Logger)
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.peers.Store(&roster{})
	return t, nil
}

// Address returns the address that the Transport listens on.
func (t *Transport) Address() net.Addr { return t.options.Listener.Addr() }

// Start implements transport.Transport.
func (t *Transport) Start(handler transport.Handler) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.closed:
		return transport.ErrClosed
	case t.started:
		return fmt.Errorf("tcp: Start was called twice")
	}
	t.started, t.handler = true, handler
	t.wg.Go(t.accept)
	t.wg.Go(t.tellLost)
	t.wg.Go(t.watch)
	return nil
}

// Send implements transport.Transport.
func (t *Transport) Send(messages []raft.Message) {
	var room [8]*lane // as many as two followers have, and some
	grown := room[:0]
	for i := range messages {
		m := &messages[i]
		to := who{m.To, m.ToStore}
		p := t.find(to)
		if p == nil {
			t.drop(to, 1)
			continue
		}
		if why := t.unsendable(m); why != "" {
			t.complain("message not sent", m.To, m.Type.String()+": "+why)
			t.drop(to, 1)
			continue
		}
		lane := p.control
		if m.Type == raft.MessageAppendRequest {
			lane = p.entries
		}
		if !lane.enqueue(m) {
			t.drop(to, 1)
			continue
		}
		if !slices.Contains(grown, lane) {
			grown = append(grown, lane)
		}
	}
	for _, lane := range grown {
		lane.flushHere()
	}
}

// unsendable says why a message would make the peer close the connection: a mistake of the caller.
func (t *Transport) unsendable(m *raft.Message) string {
	if m.From != t.options.Local.Server {
		return "the From field is not this server's id"
	}
	if len(m.Blocks) > 0 && m.Type != raft.MessageAppendRequest {
		return "only an AppendRequest may contain blocks"
	}
	for i := range m.Blocks {
		if m.Blocks[i].IsBlank() {
			return "a block has no bytes"
		}
	}
	return ""
}

// Status implements transport.Transport.
func (t *Transport) Status() transport.Status {
	peers := t.all()
	o := t.options
	s := transport.Status{
		SentMessages: t.sent.Load(), SentBytes: t.sentBytes.Load(),
		Received: t.received.Load(), ReceivedBytes: t.receivedBytes.Load(),
		DroppedMessages: t.dropped.Load(), RefusedConns: t.refused.Load(),
		QueuedBytes:    t.queued.Load(),
		QueuedBytesMax: int64(len(peers)) * int64(o.ControlBytesMax+o.EntriesBytesMax+o.ChunksBytesMax),
	}
	for _, w := range slices.SortedFunc(maps.Keys(peers), compareWho) {
		s.Peers = append(s.Peers, peers[w].status())
		t.mu.Lock()
		if trouble := t.troubles[peers[w]]; trouble != nil {
			s.Peers[len(s.Peers)-1].Trouble = trouble.Error()
		}
		t.mu.Unlock()
	}
	return s
}

// Close implements transport.Transport. It waits for running handler methods to return, so the caller must unblock any
// blocked Receive. Do not call Close from the handler. Connections that were passed to Options.Clients stay open.
func (t *Transport) Close() error {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		t.wg.Wait()
		return nil
	}
	t.closed = true
	conns := slices.Collect(maps.Keys(t.accepted))
	t.mu.Unlock()

	t.cancel()
	err := t.options.Listener.Close()
	for _, conn := range conns {
		conn.Close() //nolint:errcheck // it is given up; its reader sees the error
	}
	t.wg.Wait()
	t.lines.Close(time.Second)
	return err
}

// drop counts messages that will not arrive, and has the handler told.
func (t *Transport) drop(to who, messages uint64) {
	t.dropped.Add(messages)
	t.unreachable(to)
}

// unreachable has the handler told, on a goroutine that holds no lock of ours or of the caller's. What comes before it
// is told is told once.
func (t *Transport) unreachable(w who) {
	t.mu.Lock()
	t.lost[w] = struct{}{}
	t.mu.Unlock()
	select {
	case t.lostWake <- struct{}{}:
	default:
	}
}

// tellLost calls Handler.Unreachable until the transport closes.
func (t *Transport) tellLost() {
	for {
		select {
		case <-t.ctx.Done():
			return
		case <-t.lostWake:
		}
		t.mu.Lock()
		lost := slices.SortedFunc(maps.Keys(t.lost), compareWho)
		clear(t.lost)
		t.mu.Unlock()
		for _, w := range lost {
			if t.ctx.Err() != nil {
				return
			}
			t.tell(w)
		}
	}
}

func (t *Transport) tell(w who) {
	defer t.recovered("Unreachable", w.id, nil)
	t.handler.Unreachable(w.id, w.store)
}

// complain logs a mistake of whoever uses the transport, at a bounded rate: what is wrong once is often wrong each
// time.
func (t *Transport) complain(what string, peer raft.ServerID, reason string) {
	t.mu.Lock()
	tell := t.mistakes.allow(reason)
	t.mu.Unlock()
	if tell {
		t.log.Error(what, "peer", peer, "reason", reason)
	}
}

// localIdentity is what the handshake says of this server.
func (t *Transport) localIdentity() wire.PeerIdentity { return t.options.identity() }
