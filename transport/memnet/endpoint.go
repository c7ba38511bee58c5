package memnet

import (
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Endpoint implements transport.Transport. Make one with Network.Transport.
type Endpoint struct {
	network *Network
	local   transport.Local
	handler transport.Handler
	done    chan struct{}  // Close closes done.
	wg      sync.WaitGroup // wg counts the running calls of the handler.

	// network.mu guards the fields below.
	started, closed  bool
	peers            map[peerKey][]string // peers maps each peer to its addresses.
	links            map[linkKey]*link    // links holds the outbound links.
	unreachablePeers map[peerKey]struct{}
	reporting        bool
	status           transport.Status // status holds only the counters.
}

var _ transport.Transport = (*Endpoint)(nil)

type linkKey struct {
	to   *Endpoint
	lane wire.Lane
}

// The send queues have the same limits as the defaults of transport/tcp.
const (
	controlBytesMax = 8 << 20
	entriesBytesMax = 64 << 20
)

func (e *Endpoint) identity() wire.PeerIdentity {
	return wire.PeerIdentity{
		Cluster: e.local.Cluster, Server: e.local.Server, Store: e.local.Store, Run: e.local.Run,
		FrameBytesMax: e.local.FrameBytesMax, BlockBytesMax: e.local.BlockBytesMax, Release: wire.Release,
	}
}

// Start implements transport.Transport.
func (e *Endpoint) Start(handler transport.Handler) error {
	n := e.network
	n.mu.Lock()
	defer n.mu.Unlock()
	id := e.key()
	switch {
	case e.closed:
		return transport.ErrClosed
	case e.started:
		return fmt.Errorf("memnet: Start was called twice")
	case id.id == 0:
		return fmt.Errorf("memnet: the server id must not be 0")
	case n.endpoints[id] != nil:
		return fmt.Errorf("memnet: server %d is already running; close its transport first", id.id)
	}
	e.started, e.handler = true, handler
	n.endpoints[id] = e
	return nil
}

// Send implements transport.Transport.
func (e *Endpoint) Send(messages []raft.Message) {
	n := e.network
	n.mu.Lock()
	shared, usable := n.skipEncoding, e.started && !e.closed
	n.mu.Unlock()
	if !usable {
		return
	}
	for i := range messages {
		m := &messages[i]
		got, size, err := n.encodeAndDecode(m, shared)
		if err == nil && m.From != e.local.Server {
			err = fmt.Errorf("memnet: the message's From field is server %d, which is not the sender", m.From)
		}
		if err != nil {
			n.recordError(fmt.Errorf("server %d cannot send %s to server %d: %w", e.local.Server, m.Type, m.To, err))
		}
		n.mu.Lock()
		if err != nil || !e.sendOne(m, got, size) {
			e.status.DroppedMessages++
			e.reportUnreachable(peerKey{m.To, m.ToStore})
		}
		n.mu.Unlock()
	}
}

// sendOne queues message m, and returns false if it must be dropped. got is the copy of m that the receiver will see.
// The caller holds network.mu.
func (e *Endpoint) sendOne(m *raft.Message, got raft.Message, size int) bool {
	to, err := e.network.resolve(e, peerKey{m.To, m.ToStore})
	if err != nil || size > to.local.FrameBytesMax {
		return false
	}
	got.FromStore, got.FromRun = e.local.Store, e.local.Run
	lane, bytesMax := wire.LaneControl, controlBytesMax
	if m.Type == raft.MessageAppendRequest {
		lane, bytesMax = wire.LaneEntries, entriesBytesMax
	}
	l := e.linkTo(to, lane)
	if l.queuedBytes > 0 && l.queuedBytes+size > bytesMax {
		return false
	}
	e.status.SentMessages++
	e.status.SentBytes += uint64(size)
	l.send(got, size)
	return true
}

// linkTo returns the link to another endpoint, and creates it if necessary. The caller holds network.mu.
func (e *Endpoint) linkTo(to *Endpoint, lane wire.Lane) *link {
	key := linkKey{to, lane}
	l := e.links[key]
	if l == nil {
		l = newLink(e, to, lane)
		e.links[key] = l
	}
	return l
}

// SetPeers implements transport.Transport.
func (e *Endpoint) SetPeers(members []raft.Member) {
	n := e.network
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(e.peers)
	for _, m := range members {
		own := m.ID == e.local.Server && (m.Store.IsZero() || m.Store == e.local.Store)
		if w := (peerKey{m.ID, m.Store}); m.ID != 0 && !own && !slices.Contains(e.peers[w], m.Address) {
			e.peers[w] = append(e.peers[w], m.Address)
		}
	}
}

// Status implements transport.Transport.
func (e *Endpoint) Status() transport.Status {
	n := e.network
	n.mu.Lock()
	defer n.mu.Unlock()
	s := e.status
	s.QueuedBytesMax = int64(len(e.peers)) * (controlBytesMax + entriesBytesMax)
	for _, l := range e.links {
		s.QueuedBytes += int64(l.queuedBytes)
	}
	for _, w := range slices.SortedFunc(maps.Keys(e.peers), comparePeerKeys) {
		p := transport.PeerStatus{ID: w.id, Store: w.store, Address: e.peers[w][0]}
		if to, err := n.resolve(e, w); err != nil {
			p.Error = err.Error()
		} else {
			p.Connected, p.Store = true, to.local.Store
			if to.local.Address != "" {
				p.Address = to.local.Address
			}
		}
		s.Peers = append(s.Peers, p)
	}
	return s
}

// Close implements transport.Transport. Do not call it from a handler method. Messages already sent are still
// delivered.
func (e *Endpoint) Close() error {
	n := e.network
	n.mu.Lock()
	if !e.closed {
		e.closed = true
		close(e.done)
		if n.endpoints[e.key()] == e {
			delete(n.endpoints, e.key())
		}
		for _, other := range n.endpoints {
			for key := range other.links {
				if key.to == e {
					delete(other.links, key)
				}
			}
		}
	}
	n.mu.Unlock()
	e.wg.Wait()
	return nil
}

// beginHandlerCall registers a call of the handler, so that Close waits for it. It returns false if the endpoint is not
// running. The caller holds network.mu, and must call endHandlerCall afterwards.
func (e *Endpoint) beginHandlerCall() bool {
	if e.closed || !e.started {
		return false
	}
	e.wg.Add(1)
	return true
}

func (e *Endpoint) endHandlerCall() { e.wg.Done() }

// reportUnreachable schedules a call of Handler.Unreachable on another goroutine, so that none of the caller's locks is
// held. The caller holds network.mu.
func (e *Endpoint) reportUnreachable(w peerKey) {
	e.unreachablePeers[w] = struct{}{}
	if !e.reporting && e.beginHandlerCall() {
		e.reporting = true
		go e.unreachableLoop()
	}
}

func (e *Endpoint) unreachableLoop() {
	defer e.endHandlerCall()
	n := e.network
	for {
		n.mu.Lock()
		lost := slices.SortedFunc(maps.Keys(e.unreachablePeers), comparePeerKeys)
		clear(e.unreachablePeers)
		if len(lost) == 0 || e.closed {
			e.reporting = false
			n.mu.Unlock()
			return
		}
		n.mu.Unlock()
		for _, w := range lost {
			e.callUnreachable(w)
		}
	}
}

func (e *Endpoint) callUnreachable(w peerKey) {
	defer e.recoverHandlerPanic("Unreachable", nil)
	e.handler.Unreachable(w.id, w.store)
}

// receive calls Handler.Receive, and returns an error if it panics.
func (e *Endpoint) receive(messages []raft.Message) (err error) {
	defer e.recoverHandlerPanic("Receive", &err)
	e.handler.Receive(messages)
	return nil
}

// recoverHandlerPanic is deferred around every call of the handler. It records a panic as the network's error.
func (e *Endpoint) recoverHandlerPanic(method string, err *error) {
	cause := recover()
	if cause == nil {
		return
	}
	failed := fmt.Errorf("memnet: Handler.%s of server %d panicked: %v", method, e.local.Server, cause)
	e.network.recordError(fmt.Errorf("%w\n%s", failed, debug.Stack()))
	if err != nil {
		*err = failed
	}
}
