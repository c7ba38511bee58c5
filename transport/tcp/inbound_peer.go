package tcp

import (
	"errors"
	"net"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// inboundPeer is a server that has connections to this one, whether or not it is in the peer list. The record exists
// for as long as those connections do.
type inboundPeer struct {
	address       string // address is the address from the server's latest handshake, or empty.
	clientAddress string // clientAddress is the client address from the latest handshake.
	handshakeSeq  uint64 // handshakeSeq is the value of Transport.handshakeSeq at the latest handshake.
	conns         int
	controlConns  int // controlConns counts the connections that carry heartbeats.
	entriesConns  int // entriesConns counts the connections that carry entries.
	// entriesTimeouts counts how many times in a row the connection that carries entries has timed out while heartbeats
	// kept arriving (problems.go).
	entriesTimeouts int
	// replyPeer carries replies to a server that is not in the peer list. It is nil before the first reply, after
	// VisitorTimeout without replies, and for a listed server.
	replyPeer *peer

	controlSince, entriesSince time.Time
}

// addInbound records a new inbound connection. The caller holds mu.
func (t *Transport) addInbound(h wire.Hello) {
	w := peerKey{h.From.Server, h.From.Store}
	v := t.inboundPeers[w]
	if v == nil {
		v = &inboundPeer{}
		t.inboundPeers[w] = v
	}
	v.conns++
	v.addConn(h.Lane)
	t.adoptAddresses(h)
}

// adoptAddresses records the addresses from a handshake, if its sender is still connected. The caller holds mu.
func (t *Transport) adoptAddresses(h wire.Hello) {
	w := peerKey{h.From.Server, h.From.Store}
	v := t.inboundPeers[w]
	if v == nil {
		return
	}
	t.handshakeSeq++
	v.clientAddress, v.handshakeSeq = h.ClientAddress, t.handshakeSeq
	if h.Address == "" || h.Address == v.address {
		return
	}
	v.address = h.Address
	t.updateAdvertised(w)
	if v.replyPeer != nil {
		v.replyPeer.setRoute(w.store, []string{v.address}, "")
	}
}

// advertisedAddress returns the address that a connected server gave in its handshake. If w has no store and several
// stores are connected, the latest handshake wins. The caller holds mu.
func (t *Transport) advertisedAddress(w peerKey) (address string) {
	latest := uint64(0)
	for other, v := range t.inboundPeers {
		if other.id == w.id && (w.store.IsZero() || other.store == w.store) && v.handshakeSeq > latest {
			address, latest = v.address, v.handshakeSeq
		}
	}
	return address
}

// updateAdvertised gives the peers that match w the address from w's handshake, because their configured address may be
// outdated. For example, if a server has moved and was then removed from the cluster, only the configuration file still
// lists it. The caller holds mu.
func (t *Transport) updateAdvertised(w peerKey) {
	for _, e := range (*t.peers.Load())[w.id] {
		if e.store.IsZero() || e.store == w.store {
			e.peer.setAdvertised(t.advertisedAddress(peerKey{w.id, e.store}))
		}
	}
}

// ClientAddress implements transport.ClientAddresser. It also accepts this server's own id. If two stores have the same
// server id, it returns the address of the store that connected most recently.
func (t *Transport) ClientAddress(server raft.ServerID) (address string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	latest := uint64(0)
	for w, v := range t.inboundPeers {
		if w.id == server && v.handshakeSeq > latest {
			address, latest = v.clientAddress, v.handshakeSeq
		}
	}
	if latest == 0 && server == t.options.Local.Server {
		return t.options.Local.ClientAddress
	}
	return address
}

// VisitedBy implements transport.InboundTracker. A zero store stands for any store of the server.
func (t *Transport) VisitedBy(server raft.ServerID, store raft.StoreID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for w := range t.inboundPeers {
		if w.id == server && (store.IsZero() || w.store == store) {
			return true
		}
	}
	return false
}

// addConn counts a new connection for the control or the entries stream.
func (v *inboundPeer) addConn(lane wire.Lane) {
	switch lane {
	case wire.LaneControl:
		if v.controlConns == 0 {
			v.controlSince = time.Now()
		}
		v.controlConns++
	case wire.LaneEntries:
		v.entriesConns++
		v.entriesSince = time.Now()
	}
}

// removeConn records the end of a connection; began is its start time. It counts a timeout of an entries connection if
// the control connection stayed up meanwhile. Such a timeout means that the network has lost data, because the dialling
// side sends keepalives on every connection.
func (v *inboundPeer) removeConn(lane wire.Lane, began time.Time, why error) {
	switch lane {
	case wire.LaneControl:
		v.controlConns--
	case wire.LaneEntries:
		v.entriesConns--
		if isTimeout(why) && v.controlConns > 0 && !v.controlSince.After(began) {
			v.entriesTimeouts++
		} else if why != nil {
			v.entriesTimeouts = 0
		}
	}
}

func isTimeout(err error) bool {
	var t net.Error
	return errors.As(err, &t) && t.Timeout()
}

// removeInbound records that an inbound connection has ended with the given error, so that it no longer counts toward
// PeerConnectionsMax.
func (t *Transport) removeInbound(from wire.PeerIdentity, lane wire.Lane, began time.Time, why error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.inboundCount--
	w := peerKey{from.Server, from.Store}
	v := t.inboundPeers[w]
	v.removeConn(lane, began, why)
	v.conns--
	if v.conns > 0 {
		return
	}
	delete(t.inboundPeers, w)
	t.updateAdvertised(w)
	t.closeReplyPeer(v)
}

// closeReplyPeer closes the streams that carried replies to an unlisted server. The caller holds mu.
func (t *Transport) closeReplyPeer(v *inboundPeer) {
	if v.replyPeer != nil {
		v.replyPeer.cancel()
		v.replyPeer = nil
		t.unlistedCount--
	}
}

// findReplyPeer returns the peer that carries replies to server w, which is not in the peer list. It creates that peer if
// necessary. It returns nil unless w is connected to this server and has advertised an address.
func (t *Transport) findReplyPeer(w peerKey) *peer {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || !t.started {
		return nil
	}
	if p := t.peers.Load().findExact(w); p != nil {
		return p // SetPeers has added the server meanwhile.
	}
	if w.store.IsZero() {
		count := 0
		for other := range t.inboundPeers {
			if other.id == w.id {
				w.store = other.store
				count++
			}
		}
		if count != 1 {
			return nil
		}
	}
	v := t.inboundPeers[w]
	if v == nil || v.address == "" {
		return nil
	}
	if v.replyPeer == nil {
		if t.unlistedCount >= t.options.VisitorsMax {
			return nil
		}
		t.unlistedCount++
		v.replyPeer = newPeer(t, w, []string{v.address}, "")
		v.replyPeer.unlisted.Store(true)
		v.replyPeer.markUsed()
		v.replyPeer.start()
	}
	v.replyPeer.markUsed()
	return v.replyPeer
}

// markUsed records the time of a send.
func (p *peer) markUsed() { p.lastSentAt.Store(int64(time.Since(p.transport.createdAt))) }

// closeIfIdle closes p if it is not in the peer list and nothing was sent to it for VisitorTimeout.
func (p *peer) closeIfIdle() {
	if !p.unlisted.Load() {
		return
	}
	t := p.transport
	t.mu.Lock()
	defer t.mu.Unlock()
	if !p.unlisted.Load() || time.Since(t.createdAt)-time.Duration(p.lastSentAt.Load()) < t.options.VisitorTimeout {
		return
	}
	p.mu.Lock()
	w := peerKey{p.id, p.store}
	p.mu.Unlock()
	if v := t.inboundPeers[w]; v != nil && v.replyPeer == p {
		t.closeReplyPeer(v)
	}
}
