package revocation

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

const (
	// holdMax is how long clients wait for the list of one peer.
	holdMax = time.Second
	// The pause between two requests to a peer doubles from askPauseMin. Peers that agree are asked after askPauseMax.
	askPauseMin = 200 * time.Millisecond
	askPauseMax = 10 * time.Second
	// The transport reports no changes of its connections, so Plan looks at them: often while clients wait, and otherwise rarely.
	pollPauseMin = 10 * time.Millisecond
	pollPauseMax = time.Second
)

// An Exchange decides when a server compares its list with those of its peers, and when its clients must wait for that.
// It is safe for concurrent use.
type Exchange struct {
	keeper *Keeper
	heard  atomic.Pointer[map[raft.ServerID]bool] // the peers with isHeard
	hold   atomic.Pointer[chan struct{}]          // nil while clients may be served

	mu         sync.Mutex
	peers      map[raft.ServerID]*peer
	hasPlanned bool
	digest     uint64 // the list's digest at the last Plan
}

type peer struct {
	isConnected bool
	isHeard     bool   // this server has merged the peer's list since it connected
	digest      uint64 // what the peer has last reported
	hasList     bool   // digest is known; a server of 0.11.0 reports none

	askAt  time.Time
	pauses clock.Backoff

	awaitedUntil time.Time
	hasCaused    bool // a message of the peer has made clients wait. That happens once, because it may never hear this server
}

func newPeer() *peer { return &peer{pauses: clock.NewBackoff(askPauseMin, askPauseMax)} }

// NewExchange returns an Exchange whose clients wait.
func NewExchange(keeper *Keeper) *Exchange {
	e := &Exchange{keeper: keeper, peers: make(map[raft.ServerID]*peer), digest: keeper.View().Digest}
	e.heard.Store(new(map[raft.ServerID]bool))
	e.hold.Store(new(make(chan struct{})))
	return e
}

// Hold returns nil if clients may be served. Otherwise it returns a channel that is closed when they may.
func (e *Exchange) Hold() <-chan struct{} {
	if hold := e.hold.Load(); hold != nil {
		return *hold
	}
	return nil
}

// IsHeard reports whether the messages of a peer need no call of NoteMessage. It never blocks.
func (e *Exchange) IsHeard(id raft.ServerID) bool { return (*e.heard.Load())[id] }

func (e *Exchange) peer(id raft.ServerID) *peer {
	if e.peers[id] == nil {
		e.peers[id] = newPeer()
	}
	return e.peers[id]
}

// NoteMessage must precede the handling of a Raft message, which may bring data that is newer than a revocation. It reports
// whether Plan is due.
func (e *Exchange) NoteMessage(now time.Time, m *raft.Message) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	p := e.peer(m.From)
	isFromLeader := m.Type == raft.MessageAppendRequest || m.Type == raft.MessageHeartbeatRequest || m.Type == raft.MessageSnapshotOffer
	isAlone := len(*e.heard.Load()) == 0
	if p.isHeard || p.hasCaused || !isFromLeader && !isAlone {
		return false
	}
	p.hasCaused, p.awaitedUntil = true, now.Add(holdMax)
	p.askAt = now
	p.pauses.Reset()
	e.publish(now)
	return true
}

// An Ask is a request that the server must send.
type Ask struct {
	To     raft.Member
	Notice wire.RevocationNotice
}

// Plan returns the requests that are due, and when to call it again. Also call it after each change of the list.
func (e *Exchange) Plan(now time.Time, peers []transport.PeerStatus) (asks []Ask, pause time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	view, best := e.keeper.View(), bestLinks(peers)
	hasChanged := view.Digest != e.digest
	pause = pollPauseMax
	for _, link := range peers {
		if best[link.ID] != link {
			continue
		}
		p := e.peer(link.ID)
		e.noteLink(now, p, link)
		differs := p.hasList && p.digest != view.Digest
		if differs && hasChanged {
			p.askAt = now
			p.pauses.Reset()
		}
		isAboutToConnect := p.hasCaused && p.isAwaited(now)
		if !link.Connected && !isAboutToConnect {
			continue
		}
		if !now.Before(p.askAt) {
			asks = append(asks, Ask{To: raft.Member{ID: link.ID, Store: link.Store}, Notice: noticeOf(view, differs)})
			p.askAt = now.Add(p.pauses.Next())
		}
		pause = min(pause, p.askAt.Sub(now))
	}
	maps.DeleteFunc(e.peers, func(id raft.ServerID, p *peer) bool { return best[id].ID != id && !p.hasCaused })
	e.hasPlanned, e.digest = true, view.Digest
	e.publish(now)
	if e.Hold() != nil {
		pause = pollPauseMin
	}
	return asks, pause
}

// bestLinks chooses one status for each id. A server has two while its store is being replaced.
func bestLinks(peers []transport.PeerStatus) map[raft.ServerID]transport.PeerStatus {
	best := make(map[raft.ServerID]transport.PeerStatus)
	for _, link := range peers {
		if !best[link.ID].Connected {
			best[link.ID] = link
		}
	}
	return best
}

func (e *Exchange) noteLink(now time.Time, p *peer, link transport.PeerStatus) {
	switch {
	case p.isConnected && !link.Connected: // The peer may return with another list.
		*p = *newPeer()
	case p.hasCaused:
	case link.Error != "":
		p.awaitedUntil = time.Time{}
	case !e.hasPlanned:
		p.awaitedUntil = now.Add(holdMax)
	}
	p.isConnected = link.Connected
}

func (p *peer) isAwaited(now time.Time) bool { return !p.isHeard && now.Before(p.awaitedUntil) }

// publish updates what IsHeard and Hold return.
func (e *Exchange) publish(now time.Time) {
	heard, mustHold := make(map[raft.ServerID]bool), !e.hasPlanned
	for id, p := range e.peers {
		if p.isHeard {
			heard[id] = true
		}
		mustHold = mustHold || p.isAwaited(now)
	}
	switch hold := e.hold.Load(); {
	case mustHold && hold == nil:
		e.hold.Store(new(make(chan struct{})))
	case !mustHold && hold != nil:
		e.hold.Store(nil)
		close(*hold)
	}
	e.heard.Store(&heard)
}

func noticeOf(view *View, withList bool) wire.RevocationNotice {
	n := wire.RevocationNotice{Digest: view.Digest, Damaged: view.Damage != nil}
	if withList {
		n.List = view.Encoded
	}
	return n
}

// Receive handles a peer's request or response, and returns the response to a request. n is nil for the response of a
// server of 0.11.0, whose lines the caller has merged. Call Plan afterwards.
func (e *Exchange) Receive(now time.Time, from raft.ServerID, n *wire.RevocationNotice) (response wire.RevocationNotice, err error) {
	isWhole := n == nil || n.Digest == 0 || len(n.List) > 0 || n.Digest == e.keeper.View().Digest
	if n != nil && isWhole {
		list, err := Decode(n.List)
		if err != nil {
			return response, err
		}
		e.keeper.Merge(list, !n.Damaged)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	p, view := e.peer(from), e.keeper.View()
	isNews := n != nil && (!p.hasList || p.digest != n.Digest)
	p.isHeard, p.hasList = p.isHeard || isWhole, n != nil
	if n != nil {
		p.digest = n.Digest
	}
	differs := n != nil && n.Digest != view.Digest
	switch {
	case !differs:
		p.askAt = now.Add(askPauseMax)
		p.pauses.Reset()
	case isNews:
		p.askAt = now
		p.pauses.Reset()
	}
	e.publish(now)
	return noticeOf(view, differs), nil
}
