package tcp

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// peer is another server, identified by id and store, with the three outbound streams to it.
type peer struct {
	transport *Transport
	id        raft.ServerID
	ctx       context.Context // ctx ends when the peer is removed or the transport closes.
	cancel    context.CancelFunc

	control, entries, chunks *stream

	// unlisted is true if the server is not in the peer list. Such a peer exists only while the server has an inbound
	// connection.
	unlisted atomic.Bool
	// lastSentAt is when a message was last sent to an unlisted peer, relative to Transport.createdAt.
	lastSentAt atomic.Int64

	mu         sync.Mutex // To hold both, lock a stream's mu first, and then this one.
	store      raft.StoreID
	addresses  []string // addresses are the configured addresses. The first one that responds is used.
	advertised string   // advertised is the address from the peer's own handshake, or empty.
	dialCtx    context.Context
	cancelDial context.CancelFunc // cancelDial ends dialCtx when the addresses change.
	logLimiter logLimiter
}

func newPeer(t *Transport, w peerKey, addresses []string, claimed string) *peer {
	p := &peer{transport: t, id: w.id, store: w.store, addresses: addresses, advertised: claimed}
	p.ctx, p.cancel = context.WithCancel(t.ctx)
	p.dialCtx, p.cancelDial = context.WithCancel(p.ctx)
	o := t.options
	p.control = newStream(p, wire.LaneControl, o.ControlBytesMax)
	p.entries = newStream(p, wire.LaneEntries, o.EntriesBytesMax)
	p.chunks = newStream(p, wire.LaneChunks, o.ChunksBytesMax)
	return p
}

func (p *peer) streams() [3]*stream { return [3]*stream{p.control, p.entries, p.chunks} }

func (p *peer) start() {
	for _, l := range p.streams() {
		p.transport.wg.Go(l.run)
	}
}

// setRoute changes the expected store and the addresses of the peer. Connections that still match stay open, and others
// are closed. Dial attempts restart if the addresses have changed.
func (p *peer) setRoute(store raft.StoreID, addresses []string, claimed string) {
	p.mu.Lock()
	before := p.allAddresses()
	p.store, p.addresses, p.advertised = store, addresses, claimed
	if !slices.Equal(before, p.allAddresses()) {
		p.cancelDial()
		p.dialCtx, p.cancelDial = context.WithCancel(p.ctx)
	}
	p.mu.Unlock()
	for _, l := range p.streams() {
		l.closeIfObsolete()
	}
}

// setAdvertised records the address that the peer gave in its handshake.
func (p *peer) setAdvertised(address string) {
	p.mu.Lock()
	store, addresses := p.store, p.addresses
	p.mu.Unlock()
	p.setRoute(store, addresses, address)
}

// allAddresses returns the configured addresses and the advertised one. The caller holds mu.
func (p *peer) allAddresses() []string {
	if p.advertised == "" || slices.Contains(p.addresses, p.advertised) {
		return p.addresses
	}
	return append(slices.Clip(p.addresses), p.advertised)
}

// route returns the store and the addresses for the next dial attempt. The context ends when the addresses change.
func (p *peer) route() (attempt context.Context, store raft.StoreID, addresses []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dialCtx, p.store, p.allAddresses()
}

// matchesRoute reports whether a connection to store at address belongs to this peer.
func (p *peer) matchesRoute(store raft.StoreID, address string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return (p.store.IsZero() || p.store == store) && slices.Contains(p.allAddresses(), address)
}

// isConnectedToOtherStore reports whether the peer's control stream is connected to a store other than store.
func (p *peer) isConnectedToOtherStore(store raft.StoreID) bool {
	l := p.control
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state == streamUp && l.remote.Store != store
}

// key returns the id and the store that were configured for the peer.
func (p *peer) key() peerKey {
	p.mu.Lock()
	defer p.mu.Unlock()
	return peerKey{p.id, p.store}
}

func (p *peer) status() transport.PeerStatus {
	l := p.control
	l.mu.Lock()
	defer l.mu.Unlock()
	_, store, addresses := p.route()
	s := transport.PeerStatus{ID: p.id, Store: store, Address: addresses[0], Connected: l.state == streamUp, Visitor: p.unlisted.Load()}
	if store.IsZero() {
		s.Store = l.remote.Store
	}
	if slices.Contains(addresses, l.address) {
		s.Address = l.address
	}
	if l.state != streamUp && l.err != nil {
		s.Error = l.err.Error()
	}
	return s
}

// logDisconnect logs why there is no connection. All three streams tend to fail repeatedly for the same reason, so the
// same error is logged at most every 30 seconds.
func (p *peer) logDisconnect(lane wire.Lane, err error) {
	p.mu.Lock()
	allowed := p.logLimiter.allow(err.Error())
	addresses := p.allAddresses()
	p.mu.Unlock()
	if allowed {
		p.transport.log.Warn("no connection to peer", "peer", p.id, "address", strings.Join(addresses, " "), "lane", lane.String(), "error", err)
	}
}

// logLimiter limits log lines to one per second, and repeats of a recent text to one every 30 seconds. Its owner must
// guard it with a lock.
type logLimiter struct {
	recent [8]struct {
		text string
		at   time.Time
	}
	next int // next is the position of the oldest element of recent.
	at   time.Time
}

func (r *logLimiter) allow(text string) bool {
	now := time.Now()
	if !r.at.IsZero() && now.Sub(r.at) < time.Second {
		return false
	}
	for i := range r.recent {
		logged := &r.recent[i]
		if logged.at.IsZero() || logged.text != text {
			continue
		}
		if now.Sub(logged.at) < 30*time.Second {
			return false
		}
		logged.at, r.at = now, now
		return true
	}
	r.recent[r.next].text, r.recent[r.next].at = text, now
	r.next = (r.next + 1) % len(r.recent)
	r.at = now
	return true
}

// recoverHandlerPanic is deferred around every call of the handler. A panic there is a bug in the server, but must not
// crash the host process, which may be doing other important work. The panic is stored in *err, so that the caller
// closes the connection.
func (t *Transport) recoverHandlerPanic(method string, peer raft.ServerID, err *error) {
	cause := recover()
	if cause == nil {
		return
	}
	t.log.LogAttrs(context.Background(), slog.LevelError, "handler panicked", slog.String("method", method),
		slog.Uint64("peer", uint64(peer)), slog.Any("cause", cause), slog.String("stack", string(debug.Stack())))
	if err != nil {
		*err = fmt.Errorf("tcp: Handler.%s panicked: %v", method, cause)
	}
}
