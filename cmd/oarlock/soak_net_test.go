package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// soakNet is a fault-injecting network that needs no privileges. Each server's address belongs to a proxy, which
// identifies the dialling server by its first bytes and forwards the connection. Bytes that are sent during a partition
// arrive after it has healed, as they would with TCP retransmission.
type soakNet struct {
	ctx        context.Context
	goroutines sync.WaitGroup
	dialServer func(ctx context.Context, address string) (net.Conn, error) // dials with TCP or TLS
	owners     socketOwners

	mu           sync.Mutex
	random       *rand.Rand
	links        map[soakLink]linkFault
	changed      chan struct{} // closed and replaced whenever links changes
	proxies      map[raft.ServerID]*soakProxy
	oldAddresses map[string]raft.ServerID // the earlier addresses of servers that have moved
	// connections is the parent context of all current connections. Cancelling it closes them.
	connections      context.Context
	closeConnections context.CancelFunc
}

// soakLink is one direction between two servers. Server 0 stands for the clients.
type soakLink struct{ from, to raft.ServerID }

// linkFault describes the fault on a link.
type linkFault struct {
	cut   bool
	loss  float64       // the probability that a TCP segment is lost
	delay time.Duration // added to every read
}

// soakProxy holds the listeners at which peers and clients reach one server.
type soakProxy struct {
	id                           raft.ServerID
	peerListener, clientListener net.Listener
	peerTarget, clientTarget     string // the server's real listen addresses
}

func (g *soakProxy) close() {
	_ = errors.Join(g.peerListener.Close(), g.clientListener.Close()) // the proxy is discarded, so the errors do not matter
}

func newSoakNet(t *testing.T, seed uint64) *soakNet {
	ctx, cancel := context.WithCancel(context.Background())
	n := &soakNet{
		ctx: ctx, random: rand.New(rand.NewPCG(seed, 2)),
		links: make(map[soakLink]linkFault), changed: make(chan struct{}),
		proxies: make(map[raft.ServerID]*soakProxy), oldAddresses: make(map[string]raft.ServerID),
	}
	n.owners.processes = make(map[raft.ServerID]int)
	n.connections, n.closeConnections = context.WithCancel(ctx)
	t.Cleanup(func() {
		cancel()
		n.mu.Lock()
		for _, g := range n.proxies {
			g.close()
		}
		n.mu.Unlock()
		n.goroutines.Wait()
	})
	return n
}

// openProxy makes a server reachable at a new address, and closes its previous proxy.
func (n *soakNet) openProxy(t *testing.T, id raft.ServerID, at, peers, clients string) {
	t.Helper()
	peerListener, err := net.Listen("tcp", at)
	require.NoError(t, err)
	clientListener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	g := &soakProxy{id: id, peerListener: peerListener, clientListener: clientListener, peerTarget: peers, clientTarget: clients}
	n.mu.Lock()
	defer n.mu.Unlock()
	if old := n.proxies[id]; old != nil {
		old.close() // established connections stay open
	}
	n.proxies[id] = g
	n.goroutines.Go(func() { n.accept(g, peerListener, peers) })
	n.goroutines.Go(func() { n.accept(g, clientListener, clients) })
}

func (n *soakNet) accept(g *soakProxy, l net.Listener, target string) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		n.goroutines.Go(func() { n.forward(g, c, target) })
	}
}

// dial connects a client to a server through the server's proxy, whichever of the server's addresses the client uses.
func (n *soakNet) dial(ctx context.Context, address string) (net.Conn, error) {
	n.mu.Lock()
	if g := n.proxies[n.oldAddresses[address]]; g != nil {
		address = g.clientTarget
	}
	for _, g := range n.proxies {
		if address == g.peerListener.Addr().String() || address == g.peerTarget || address == g.clientTarget {
			address = g.clientListener.Addr().String()
			break
		}
	}
	n.mu.Unlock()
	return n.dialServer(ctx, address)
}

// forward connects an accepted connection to the server, and copies bytes until one side closes.
func (n *soakNet) forward(g *soakProxy, c net.Conn, target string) {
	n.mu.Lock()
	ctx, cancel := context.WithCancel(n.connections)
	n.mu.Unlock()
	defer cancel()
	defer c.Close() //nolint:errcheck // The connection is finished.
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	server, err := new(net.Dialer).DialContext(ctx, "tcp", target)
	if err != nil { // reset the connection, as a closed port would
		_ = c.(*net.TCPConn).SetLinger(0)
		return
	}
	defer server.Close() //nolint:errcheck // The connection is finished.
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	var from raft.ServerID // stays 0 for a client
	r := io.Reader(c)
	if target == g.peerTarget {
		if from, r, err = n.identifyDialer(c); err != nil {
			return
		}
	}
	var back sync.WaitGroup
	back.Go(func() { defer cancel(); n.copyOverLink(ctx, soakLink{g.id, from}, c, server) })
	n.copyOverLink(ctx, soakLink{from, g.id}, server, r)
	cancel()
	back.Wait()
}

// keepAddresses makes the server's current addresses lead clients to it, even after it has moved.
func (n *soakNet) keepAddresses(id raft.ServerID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	g := n.proxies[id]
	for _, address := range []string{g.peerListener.Addr().String(), g.clientListener.Addr().String(), g.peerTarget, g.clientTarget} {
		n.oldAddresses[address] = id
	}
}

// resetConnections closes all connections.
func (n *soakNet) resetConnections() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closeConnections()
	n.connections, n.closeConnections = context.WithCancel(n.ctx)
}

// identifyDialer returns the server that has dialled c, and a reader of everything that this server sends, including
// the bytes that were inspected.
func (n *soakNet) identifyDialer(c net.Conn) (from raft.ServerID, all io.Reader, err error) {
	seen := new(bytes.Buffer)
	all = io.MultiReader(seen, c)
	first := io.TeeReader(c, seen)
	magic := make([]byte, len(wire.PeerMagic))
	if _, err := io.ReadFull(first, magic[:1]); err != nil {
		return 0, all, err
	}
	if magic[0] != wire.PeerMagic[0] { // the connection uses TLS
		from, err := n.owners.ownerOf(c)
		return from, all, err
	}
	if _, err := io.ReadFull(first, magic[1:]); err != nil {
		return 0, all, err
	}
	frame, err := wire.NewFrameReader(first, wire.HandshakeBytesMax).Next()
	if err != nil {
		return 0, all, err
	}
	hello, err := wire.DecodeHello(frame)
	return hello.From.Server, all, err
}

// copyOverLink copies bytes until the source ends. The link's fault delays the end of the stream just as it delays
// data.
func (n *soakNet) copyOverLink(ctx context.Context, l soakLink, to io.Writer, from io.Reader) {
	b := make([]byte, 64<<10)
	for {
		size, err := from.Read(b)
		if !n.awaitDelivery(ctx, l, size) {
			return
		}
		if _, writeErr := to.Write(b[:size]); errors.Join(err, writeErr) != nil {
			return
		}
	}
}

// segmentBytes is the payload of one packet. resendAfter is TCP's minimum retransmission timeout.
const (
	segmentBytes = 1448
	resendAfter  = 200 * time.Millisecond
)

// awaitDelivery waits for as long as the link delays size bytes. It returns false if ctx ends first.
func (n *soakNet) awaitDelivery(ctx context.Context, l soakLink, size int) bool {
	wait := time.Duration(0)
	for first := true; ; first = false {
		n.mu.Lock()
		fault, changed := n.links[l], n.changed
		if first {
			wait = fault.delay
			for range 1 + size/segmentBytes {
				for again := resendAfter; n.random.Float64() < fault.loss; again *= 2 {
					wait += again
				}
			}
		}
		n.mu.Unlock()
		if !fault.cut {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
	return wait == 0 && ctx.Err() == nil || sleep(ctx, wait)
}

// injectFault applies a fault to the links until the returned function is called.
func (n *soakNet) injectFault(what linkFault, links ...soakLink) (heal func()) {
	put := func(what linkFault) {
		n.mu.Lock()
		defer n.mu.Unlock()
		for _, l := range links {
			n.links[l] = what
		}
		close(n.changed)
		n.changed = make(chan struct{})
	}
	put(what)
	return func() { put(linkFault{}) }
}

// addresses returns the client addresses of all proxies.
func (n *soakNet) addresses() (all []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, g := range n.proxies {
		all = append(all, g.clientListener.Addr().String())
	}
	slices.Sort(all)
	return all
}

// close removes a server's proxy permanently.
func (n *soakNet) close(id raft.ServerID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.proxies[id].close()
	delete(n.proxies, id)
}
