package tcp

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// peerKey identifies a server by id and store. A zero store means either that the store is not known yet, or any store of
// that server.
type peerKey struct {
	id    raft.ServerID
	store raft.StoreID
}

func comparePeerKeys(a, b peerKey) int {
	return cmp.Or(cmp.Compare(a.id, b.id), bytes.Compare(a.store[:], b.store[:]))
}

// peerTable is an immutable snapshot of the peer list. SetPeers replaces it as a whole.
type peerTable map[raft.ServerID][]peerEntry // Each list is sorted by store, so a zero store comes first.

type peerEntry struct {
	store raft.StoreID
	peer  *peer
}

// findExact returns the peer that was passed to SetPeers with exactly this id and store, or nil.
func (r peerTable) findExact(w peerKey) *peer {
	for _, e := range r[w.id] {
		if e.store == w.store {
			return e.peer
		}
	}
	return nil
}

// findPeer returns the peer that carries messages for w, or nil if there is none.
func (t *Transport) findPeer(w peerKey) *peer {
	entries := (*t.peers.Load())[w.id]
	if w.store.IsZero() && len(entries) > 0 {
		if len(entries) > 1 && !entries[0].store.IsZero() {
			return nil // Several stores have this id, so the receiver is ambiguous.
		}
		return entries[0].peer
	}
	var open *peer // open is the peer whose store is unknown, and which therefore matches any store.
	for _, e := range entries {
		if e.store == w.store {
			return e.peer
		}
		if e.store.IsZero() {
			open = e.peer
		}
	}
	if open != nil && !open.isConnectedToOtherStore(w.store) {
		return open
	}
	if p := t.findReplyPeer(w); p != nil {
		return p
	}
	return open
}

// SetPeers implements transport.Transport. It ignores an entry for this server.
func (t *Transport) SetPeers(members []raft.Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || !t.started {
		return
	}
	wanted := make(map[peerKey][]string, len(members))
	for _, m := range members {
		own := m.ID == t.options.Local.Server && (m.Store.IsZero() || m.Store == t.options.Local.Store)
		if w := (peerKey{m.ID, m.Store}); m.ID != 0 && !own && !slices.Contains(wanted[w], m.Address) {
			wanted[w] = append(wanted[w], m.Address)
		}
	}
	old, peers := *t.peers.Load(), make(peerTable, len(wanted))
	kept := make(map[*peer]bool, len(wanted))
	var fresh []*peer
	for _, w := range slices.SortedFunc(maps.Keys(wanted), comparePeerKeys) {
		p := old.findExact(w)
		if p == nil {
			p = t.findReusablePeer(old, w, wanted, kept)
		}
		claimed := t.advertisedAddress(w)
		if p == nil {
			p = newPeer(t, w, wanted[w], claimed)
			fresh = append(fresh, p)
		} else {
			p.setRoute(w.store, wanted[w], claimed)
		}
		kept[p] = true
		peers[w.id] = append(peers[w.id], peerEntry{w.store, p})
	}
	t.peers.Store(&peers)
	for _, entries := range old {
		for _, e := range entries {
			if !kept[e.peer] {
				e.peer.cancel()
			}
		}
	}
	for _, p := range fresh {
		p.start()
	}
}

// findReusablePeer returns an existing peer whose connections can be kept for the new list entry w, or nil. That is
// either the peer with the same id and an unknown store, or w's replyPeer. The caller holds mu.
func (t *Transport) findReusablePeer(old peerTable, w peerKey, wanted map[peerKey][]string, kept map[*peer]bool) *peer {
	anyStore := peerKey{id: w.id}
	if p := old.findExact(anyStore); p != nil && !kept[p] && wanted[anyStore] == nil && !p.isConnectedToOtherStore(w.store) {
		return p
	}
	if v := t.inboundPeers[w]; v != nil && v.replyPeer != nil {
		p := v.replyPeer
		v.replyPeer = nil
		t.unlistedCount--
		p.unlisted.Store(false)
		return p
	}
	return nil
}

// allPeers returns all peers by id and store, including those that are not in the peer list and only receive replies.
func (t *Transport) allPeers() map[peerKey]*peer {
	list := make(map[peerKey]*peer)
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, entries := range *t.peers.Load() {
		for _, e := range entries {
			list[peerKey{id, e.store}] = e.peer
		}
	}
	for w, v := range t.inboundPeers {
		if v.replyPeer != nil {
			list[w] = v.replyPeer
		}
	}
	return list
}
