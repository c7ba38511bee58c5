package tcp

import (
	"errors"
	"net"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// visitor is a server that has connections to this one: a peer, or somebody who may have to be answered. It is known
// for as long as they last.
type visitor struct {
	address  string // which its latest handshake claims; empty: none
	clients  string // the same, for clients
	latest   uint64 // of all handshakes, which one was its latest
	sessions int
	control  int   // those of them that carry heartbeats,
	entries  int   // and entries,
	muted    int   // of which so many in a row fell silent while heartbeats came (watch.go)
	peer     *peer // through which it is answered; nil before that and after a while, and where it is a peer proper

	controlSince, entriesSince time.Time
}

// visits notes a connection that came in. It is called with mu held.
func (t *Transport) visits(h wire.Hello) {
	w := who{h.From.Server, h.From.Store}
	v := t.visitors[w]
	if v == nil {
		v = &visitor{}
		t.visitors[w] = v
	}
	v.sessions++
	v.begins(h.Lane)
	t.handshakes++
	v.clients, v.latest = h.ClientAddress, t.handshakes
	if h.Address == "" || h.Address == v.address {
		return
	}
	v.address = h.Address
	t.passClaims(w)
	if v.peer != nil {
		v.peer.lookAt(w.store, []string{v.address}, "")
	}
}

// claimed returns where a server that is connected says that it is reached; of several stores, where w names none, the
// one that came last. It is called with mu held.
func (t *Transport) claimed(w who) (address string) {
	latest := uint64(0)
	for other, v := range t.visitors {
		if other.id == w.id && (w.store.IsZero() || other.store == w.store) && v.latest > latest {
			address, latest = v.address, v.latest
		}
	}
	return address
}

// passClaims tells the peers that w may be where it says that it is reached. A server that has moved and was removed
// then is known by the address in a configuration alone, which may be the old one. It is called with mu held.
func (t *Transport) passClaims(w who) {
	for _, e := range (*t.peers.Load())[w.id] {
		if e.store.IsZero() || e.store == w.store {
			e.peer.claim(t.claimed(who{w.id, e.store}))
		}
	}
}

// ClientAddress implements transport.ClientAddresser. It also accepts this server's own id. If two stores have the same
// server id, it returns the address of the store that connected most recently.
func (t *Transport) ClientAddress(server raft.ServerID) (address string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	latest := uint64(0)
	for w, v := range t.visitors {
		if w.id == server && v.latest > latest {
			address, latest = v.clients, v.latest
		}
	}
	if latest == 0 && server == t.options.Local.Server {
		return t.options.Local.ClientAddress
	}
	return address
}

// VisitedBy implements transport.VisitTeller.
func (t *Transport) VisitedBy(server raft.ServerID, store raft.StoreID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.visitors[who{server, store}] != nil
}

// begins notes a session.
func (v *visitor) begins(lane wire.Lane) {
	switch lane {
	case wire.LaneControl:
		if v.control == 0 {
			v.controlSince = time.Now()
		}
		v.control++
	case wire.LaneEntries:
		v.entries++
		v.entriesSince = time.Now()
	}
}

// ends notes the end of a session that began at a time. Who dials sends keepalives; so one that falls silent, while
// another goes on, has lost what was sent on it.
func (v *visitor) ends(lane wire.Lane, began time.Time, why error) {
	switch lane {
	case wire.LaneControl:
		v.control--
	case wire.LaneEntries:
		v.entries--
		if isTimeout(why) && v.control > 0 && !v.controlSince.After(began) {
			v.muted++
		} else if why != nil {
			v.muted = 0
		}
	}
}

func isTimeout(err error) bool {
	var t net.Error
	return errors.As(err, &t) && t.Timeout()
}

// left notes that such a connection has ended, why, and makes room for another.
func (t *Transport) left(from wire.PeerIdentity, lane wire.Lane, began time.Time, why error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.serving--
	w := who{from.Server, from.Store}
	v := t.visitors[w]
	v.ends(lane, began, why)
	if v.sessions--; v.sessions > 0 {
		return
	}
	delete(t.visitors, w)
	t.passClaims(w)
	t.endAnswers(v)
}

// endAnswers closes the connections through which a visitor was answered. It is called with mu held.
func (t *Transport) endAnswers(v *visitor) {
	if v.peer != nil {
		v.peer.cancel()
		v.peer = nil
		t.answered--
	}
}

// answer returns through whom w, which is no peer, is sent to, if it has connected to this server and said where it is.
func (t *Transport) answer(w who) *peer {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || !t.started {
		return nil
	}
	if p := t.peers.Load().exact(w); p != nil {
		return p // SetPeers came between
	}
	if w.store.IsZero() {
		count := 0
		for other := range t.visitors {
			if other.id == w.id {
				w.store = other.store
				count++
			}
		}
		if count != 1 {
			return nil
		}
	}
	v := t.visitors[w]
	if v == nil || v.address == "" {
		return nil
	}
	if v.peer == nil {
		if t.answered >= t.options.VisitorsMax {
			return nil
		}
		t.answered++
		v.peer = newPeer(t, w, []string{v.address}, "")
		v.peer.visitor.Store(true)
		v.peer.use()
		v.peer.start()
	}
	v.peer.use()
	return v.peer
}

// use notes that something is sent.
func (p *peer) use() { p.used.Store(int64(time.Since(p.t.since))) }

// leaveIdle gives up a visitor to which nothing was sent for long.
func (p *peer) leaveIdle() {
	if !p.visitor.Load() {
		return
	}
	t := p.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if !p.visitor.Load() || time.Since(t.since)-time.Duration(p.used.Load()) < t.options.VisitorTimeout {
		return
	}
	p.mu.Lock()
	w := who{p.id, p.store}
	p.mu.Unlock()
	if v := t.visitors[w]; v != nil && v.peer == p {
		t.endAnswers(v)
	}
}
