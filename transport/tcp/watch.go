package tcp

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Some faults of a network leave half of it working: packets pass in one direction only, or small ones pass and large
// ones do not. Consensus gets round them, or hangs, without an error that names the cause. What the lanes live
// through does name it.

const (
	// troubleAfter is how long a peer has to be cut off until that is a trouble.
	troubleAfter = 10 * time.Second
	// brokenMin is how many connections in a row have to break early, while the one for heartbeats stays, until that is
	// a trouble.
	brokenMin = 3
	// mutedMin is the same for connections of a peer that fall silent: it sends keepalives on each, so that one says a
	// lot.
	mutedMin = 2
)

type troubleKind uint8

const (
	troubleNone        troubleKind = iota
	troubleCut                     // no connection either way
	troubleCannotReach             // the peer connects to this server, not the other way round
	troubleNotReached              // this server connects to the peer, not the other way round
	troubleLargeTo                 // only small packets to the peer arrive
	troubleLargeFrom               // only small packets of the peer arrive
)

// watched is what is known of a peer over time. It belongs to watch.
type watched struct {
	cut    time.Time // since when this server has no connection to it; zero: it has one
	alone  time.Time // since when it has none to this server; zero: it has one, or never had
	seen   bool      // it had one
	kind   troubleKind
	looked bool
}

// view is a peer at one moment.
type view struct {
	id       raft.ServerID
	store    raft.StoreID
	address  string
	up       bool  // the lane for heartbeats
	err      error // why it is not
	broken   error // not nil: why the latest of many connections for entries or chunks has ended
	visiting bool  // the peer has its lane for heartbeats to this server
	muted    bool  // its lanes for entries fall silent
}

// watch looks for lasting trouble with peers until the transport closes.
func (t *Transport) watch() {
	ticker := time.NewTicker(t.options.KeepaliveInterval)
	defer ticker.Stop()
	known := make(map[*peer]*watched)
	for {
		select {
		case <-t.ctx.Done():
			return
		case now := <-ticker.C:
			t.look(known, now)
		}
	}
}

func (t *Transport) look(known map[*peer]*watched, now time.Time) {
	for _, w := range known {
		w.looked = false
	}
	for _, entries := range *t.peers.Load() {
		for _, e := range entries {
			w := known[e.peer]
			if w == nil {
				w = &watched{}
				known[e.peer] = w
			}
			w.looked = true
			v := t.view(e.peer)
			if kind := w.judge(&v, now); kind != w.kind {
				w.kind = kind
				t.tellTrouble(e.peer, &v, kind)
			}
		}
	}
	for p, w := range known {
		if !w.looked { // it is no peer any more
			delete(known, p)
			if w.kind != troubleNone {
				t.tellTrouble(p, &view{id: p.id}, troubleNone)
			}
		}
	}
}

func (t *Transport) view(p *peer) view {
	s := p.status()
	v := view{id: p.id, store: s.Store, address: s.Address, up: s.Connected}
	long := 2 * t.options.IdleTimeout
	for _, l := range p.lanes() {
		l.mu.Lock()
		if l.state == laneUp && time.Since(l.since) >= long {
			l.broke = 0
		}
		if l == p.control {
			v.err = l.err
		} else if l.broke >= brokenMin && v.broken == nil {
			v.broken = l.why
		}
		l.mu.Unlock()
	}
	store := p.who().store
	t.mu.Lock()
	defer t.mu.Unlock()
	for w, visitor := range t.visitors {
		if w.id != p.id || !store.IsZero() && w.store != store {
			continue
		}
		if visitor.entries > 0 && time.Since(visitor.entriesSince) >= long {
			visitor.muted = 0
		}
		v.visiting = v.visiting || visitor.control > 0
		v.muted = v.muted || visitor.muted >= mutedMin
	}
	return v
}

// judge says which trouble there is with a peer now.
func (w *watched) judge(v *view, now time.Time) troubleKind {
	mark := func(since *time.Time, is bool) bool {
		if !is {
			*since = time.Time{}
		} else if since.IsZero() {
			*since = now
		}
		return is && now.Sub(*since) >= troubleAfter
	}
	w.seen = w.seen || v.visiting
	cut, alone := mark(&w.cut, !v.up), mark(&w.alone, w.seen && !v.visiting)
	var refused *wire.Refused
	switch {
	case cut && (errors.Is(v.err, syscall.ECONNREFUSED) || errors.As(v.err, &refused)):
		return troubleNone // its machine answers: it does not run, or says itself what is wrong
	case cut && v.visiting:
		return troubleCannotReach
	case cut:
		return troubleCut
	case !v.up:
		return w.kind // it may be on its way back, or not
	case v.broken != nil:
		return troubleLargeTo
	case v.muted:
		return troubleLargeFrom
	case alone:
		return troubleNotReached
	}
	return troubleNone
}

// trouble says what is seen and what to check.
func (v *view) trouble(kind troubleKind) error {
	host, _, err := net.SplitHostPort(v.address)
	if err != nil {
		host = v.address
	}
	mtu := fmt.Sprintf("check that large packets pass between the two machines, in both directions (`ping -M do -s 1472 %s`)", host)
	switch kind {
	case troubleCut:
		return fmt.Errorf("no connection with server %d at %s: %s: check that the server is running, and check the network "+
			"between the two servers", v.id, v.address, oneLine(v.err))
	case troubleCannotReach:
		return fmt.Errorf("server %d reaches this server, but this server does not reach it at %s: %s: "+
			"check firewalls and routes in this direction, and the address of server %d", v.id, v.address, oneLine(v.err), v.id)
	case troubleNotReached:
		return fmt.Errorf("this server reaches server %d, but server %d does not reach this server: "+
			"check firewalls and routes in that direction, and the address of this server", v.id, v.id)
	case troubleLargeTo:
		return fmt.Errorf("heartbeats to server %d arrive, but connections that carry entries or snapshots break: %s: %s", v.id, oneLine(v.broken), mtu)
	case troubleLargeFrom:
		return fmt.Errorf("heartbeats from server %d arrive, but its entries do not: %s", v.id, mtu)
	}
	return nil
}

func oneLine(err error) string {
	if err == nil {
		return "it does not answer"
	}
	return strings.ReplaceAll(err.Error(), "\n", "; ")
}

// tellTrouble makes it known that a trouble has begun, is another one, or is over.
func (t *Transport) tellTrouble(p *peer, v *view, kind troubleKind) {
	trouble := v.trouble(kind)
	t.mu.Lock()
	if trouble == nil {
		delete(t.troubles, p)
	} else {
		t.troubles[p] = trouble
	}
	t.mu.Unlock()
	if trouble == nil {
		t.log.Info("network problem with peer resolved", "peer", v.id)
	}
	if h, ok := t.handler.(transport.TroubleHandler); ok {
		defer t.recovered("PeerTrouble", v.id, nil)
		h.PeerTrouble(v.id, v.store, trouble)
	} else if trouble != nil {
		t.log.Warn("network problem with peer", "peer", v.id, "error", trouble)
	}
}

// ended notes how a connection, or an attempt, has ended that began at a time and was of use for so long. One that
// ends early says nothing if the peer has gone; if the lane for heartbeats has stood all the while, something is
// wrong with what this lane carries.
func (l *lane) ended(began time.Time, lasted time.Duration, why error) {
	c := l.peer.control
	c.mu.Lock()
	steady := l != c && c.state == laneUp && !c.since.After(began)
	c.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !steady || lasted >= 2*l.peer.t.options.IdleTimeout {
		l.broke = 0
		return
	}
	l.broke++
	l.why = why
}
