package memnet

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// peerKey identifies a server by id and store. In a peer list, a zero store means that the store id is not known yet.
type peerKey struct {
	id    raft.ServerID
	store raft.StoreID
}

func comparePeerKeys(a, b peerKey) int {
	return cmp.Or(cmp.Compare(a.id, b.id), bytes.Compare(a.store[:], b.store[:]))
}

// resolve returns the running endpoint that receives e's messages for w. The receiver must be one of e's peers, or have
// e in its own peer list, because it would then have connected to e on a real network. The caller holds mu.
func (n *Network) resolve(e *Endpoint, w peerKey) (*Endpoint, error) {
	peer, count := e.matchPeer(w)
	if count > 1 {
		return nil, fmt.Errorf("%w: more than one peer has the id %d", transport.ErrUnreachable, w.id)
	}
	var failed error
	if count == 1 {
		to, err := n.dialPeer(e, peer)
		if err == nil && (w.store.IsZero() || w.store == to.local.Store) {
			return to, nil
		}
		if err == nil {
			err = fmt.Errorf("%w: server %d has store %s, not %s", transport.ErrUnreachable, w.id, to.local.Store, w.store)
		}
		failed = err
	}
	if to := n.findInbound(e, w); to != nil {
		return to, nil // The server is not in e's peer list, or is listed with an old address.
	}
	if failed == nil {
		failed = fmt.Errorf("%w: server %d, store %s is not among the peers", transport.ErrUnreachable, w.id, w.store)
	}
	return nil, failed
}

// matchPeer returns the entry of the peer list that matches w, and the number of entries that match.
func (e *Endpoint) matchPeer(w peerKey) (found peerKey, count int) {
	if _, ok := e.peers[w]; ok {
		return w, 1
	}
	for p := range e.peers {
		if p.id == w.id && (p.store.IsZero() || w.store.IsZero()) {
			found = p
			count++
		}
	}
	return found, count
}

// dialPeer returns the running endpoint that e would reach by dialling peer. The caller holds mu.
func (n *Network) dialPeer(e *Endpoint, peer peerKey) (*Endpoint, error) {
	var failed error
	for _, to := range n.runningEndpoints(peer) {
		if a := to.local.Address; to == e || a != "" && !slices.Contains(e.peers[peer], a) {
			continue
		}
		err := checkHandshake(e, to, peer.store)
		if err == nil {
			return to, nil
		}
		failed = fmt.Errorf("%w: %w", transport.ErrUnreachable, err)
	}
	if failed == nil {
		failed = fmt.Errorf("%w: server %d is not running", transport.ErrUnreachable, peer.id)
	}
	return nil, failed
}

// findInbound returns the running endpoint of w if it is connected to e. It returns nil if there is none, or more than
// one. The caller holds mu.
func (n *Network) findInbound(e *Endpoint, w peerKey) (found *Endpoint) {
	for _, from := range n.runningEndpoints(w) {
		if from == e || !n.isConnectedTo(from, e) {
			continue
		}
		if found != nil {
			return nil
		}
		found = from
	}
	return found
}

// isConnectedTo reports whether from lists e as a peer and can reach it. The caller holds mu.
func (n *Network) isConnectedTo(from, e *Endpoint) bool {
	for peer := range from.peers {
		if peer.id != e.local.Server {
			continue
		}
		if to, err := n.dialPeer(from, peer); err == nil && to == e {
			return true
		}
	}
	return false
}

// VisitedBy implements transport.InboundTracker.
func (e *Endpoint) VisitedBy(server raft.ServerID, store raft.StoreID) bool {
	n := e.network
	n.mu.Lock()
	defer n.mu.Unlock()
	from := n.endpoints[peerKey{server, store}]
	return from != nil && from != e && n.isConnectedTo(from, e)
}

// runningEndpoints returns the running endpoints that match w, sorted by store. A zero store in w matches any store.
// The caller holds mu.
func (n *Network) runningEndpoints(w peerKey) (list []*Endpoint) {
	if !w.store.IsZero() {
		if e := n.endpoints[w]; e != nil {
			list = append(list, e)
		}
		return list
	}
	for other, e := range n.endpoints {
		if other.id == w.id {
			list = append(list, e)
		}
	}
	slices.SortFunc(list, func(a, b *Endpoint) int { return comparePeerKeys(a.key(), b.key()) })
	return list
}

func (e *Endpoint) key() peerKey { return peerKey{e.local.Server, e.local.Store} }

// checkHandshake returns the error with which a real listener would refuse the handshake, or nil.
func checkHandshake(from, to *Endpoint, store raft.StoreID) error {
	_, err := wire.Accept(to.identity(), wire.Hello{
		VersionMin: wire.PeerVersionMin, VersionMax: wire.PeerVersionMax, Lane: wire.LaneControl, From: from.identity(),
		To: to.local.Server, ToStore: store, Address: from.local.Address,
	})
	return err
}
