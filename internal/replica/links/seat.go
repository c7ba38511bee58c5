package links

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Seat is one replica's entry in a Table. It holds the replica's links to the other members, and its state while it is quiet.
type Seat struct {
	table    *Table
	group    raft.GroupID
	hasOffer atomic.Bool
	lossSeen atomic.Uint64

	// Only the replica's turns use these fields. They are also the only writers of links, and so may read it without a lock.
	congestionSeen uint64
	roundTripsAt   time.Duration // when RoundTrips reports again
	inflight       []int         // the group's share of each link's bytes in flight

	// Table.mu guards the other fields.
	links    []*link // the links to the group's other members
	bonds    []*bond // the bonds of the replica's current quiet period
	offer    *bond   // a bond that a quiet leader has offered, and the replica has not seen yet
	leads    bool    // the replica is a quiet leader
	called   bool    // true if a follower of this quiet leader has woken or reconnected
	polledAt time.Duration
	// clusterTime is the leader's cluster time when it went quiet, and sleptAt is Table.running at that moment.
	clusterTime int64
	sleptAt     time.Duration

	slot slotRequest
}

// Join adds a replica to the table. If the group had an earlier Seat, Leave must have been called on it.
func (t *Table) Join(group raft.GroupID, timing Timing) *Seat {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timing = Timing{
		Interval:    min(timing.Interval, cmp.Or(t.timing.Interval, timing.Interval)),
		Timeout:     min(timing.Timeout, cmp.Or(t.timing.Timeout, timing.Timeout)),
		DiskTimeout: max(timing.DiskTimeout, t.timing.DiskTimeout),
	}
	s := &Seat{table: t, group: group}
	s.lossSeen.Store(t.losses.Load())
	t.seats[group] = s
	t.updateActive()
	return s
}

// Leave removes the seat of a replica that has stopped. The seat must not be used afterwards.
func (s *Seat) Leave() {
	t := s.table
	t.mu.Lock()
	defer t.mu.Unlock()
	s.endBonds()
	s.releaseSlot()
	s.setMembers(nil)
	delete(t.seats, s.group)
	t.updateActive()
}

// SetMembers sets the group's members. The list may include this server.
func (s *Seat) SetMembers(members []raft.Member) {
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	s.setMembers(members)
}

func (s *Seat) setMembers(members []raft.Member) {
	t, old := s.table, s.links
	s.SetInflight(func(Peer) int { return 0 })
	s.links = nil
	for _, m := range members {
		if p := peerOf(m); p != t.config.Self {
			s.links = append(s.links, t.useLink(p))
		}
	}
	s.inflight = make([]int, len(s.links))
	for _, l := range old {
		t.dropLink(l)
	}
}

// Link returns the state of the link to a member. It returns LinkNone if the next beat is already full, because the
// follower's election timer would expire before it learned that its leader had gone quiet.
func (s *Seat) Link(m raft.Member) raft.LinkState {
	t := s.table
	t.mu.Lock()
	defer t.mu.Unlock()
	switch l := t.links[peerOf(m)]; {
	case l == nil || !l.wasUp || len(l.items) >= t.config.ItemsMax:
		return raft.LinkNone
	case l.up:
		return raft.LinkUp
	}
	return raft.LinkDown
}

// Sleep creates the bonds of a leader that has just gone quiet.
func (s *Seat) Sleep(now time.Duration, clusterTime int64, sleeps []raft.Sleep) {
	t := s.table
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advance(now)
	s.endBonds()
	s.bonds, s.leads, s.called = s.bonds[:0], true, false
	s.clusterTime, s.sleptAt, s.polledAt = clusterTime, t.running, t.running
	for _, sleep := range sleeps {
		t.serial++
		b := &bond{seat: s, link: t.links[peerOf(sleep.Peer)], item: wire.BeatItem{
			Group: s.group, Bond: t.serial, Term: sleep.Term, Round: sleep.Round, Index: sleep.Index, Full: sleep.Full,
			Priority: sleep.Priority, ClusterTime: clusterTime, Time: t.running,
		}}
		s.bonds = append(s.bonds, b)
		if b.link.up {
			b.link.bonds[s.group], b.link.items = b, append(b.link.items, b.item)
		} else { // The link has gone down since the leader called Link.
			b.end()
			t.markDue(s)
		}
	}
}

// TakeOffer returns a leader's pending notification that it has gone quiet, if any. The bond with that leader replaces
// all earlier bonds, so the replica must then either go quiet or call Wake.
func (s *Seat) TakeOffer() (_ raft.Sleep, ok bool) {
	if !s.hasOffer.Load() {
		return raft.Sleep{}, false
	}
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	b := s.offer
	s.offer = nil
	s.hasOffer.Store(false)
	if b.ended {
		return raft.Sleep{}, false
	}
	s.bonds = append(s.bonds[:0], b)
	i := &b.item
	return raft.Sleep{Peer: b.link.peer.Member(), Term: i.Term, Round: i.Round, Index: i.Index, Full: i.Full, Priority: i.Priority}, true
}

// Wake ends the bonds of a replica that is awake.
func (s *Seat) Wake() {
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	for _, b := range s.bonds {
		b.endAndTell()
	}
	clear(s.bonds)
	s.bonds, s.leads, s.called = s.bonds[:0], false, false
}

// endBonds ends all bonds, including one that TakeOffer has not returned yet. The replica learns of this in its next turn.
func (s *Seat) endBonds() {
	s.offer.endAndTell()
	for _, b := range s.bonds {
		b.endAndTell()
	}
}

// Poll returns the arguments for raft.Node.KeepQuiet. It appends to contacts. The last result is true if a follower of
// this leader has woken, and will soon need heartbeats.
func (s *Seat) Poll(now time.Duration, contacts []raft.Contact) (clusterTime int64, _ []raft.Contact, called bool) {
	t := s.table
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advance(now)
	s.polledAt = t.running
	if s.leads {
		clusterTime = s.clusterTime + int64(t.running-s.sleptAt)
	}
	for _, b := range s.bonds {
		goodAt, goodTime := b.link.goodAt, b.link.goodTime
		if b.ended {
			goodAt, goodTime = b.goodAt, b.goodTime
		}
		contacts = append(contacts, raft.Contact{Peer: b.link.peer.Member(), At: now - (t.running - goodAt), Ended: b.ended})
		if !s.leads {
			clusterTime = b.item.ClusterTime + int64(goodTime-b.item.Time)
		}
	}
	s.bonds = slices.DeleteFunc(s.bonds, func(b *bond) bool { return b.ended })
	return clusterTime, contacts, s.called
}

// Silence returns how long ago a quiet leader last had contact with member m. atTurn is that duration as of the replica's
// last turn.
func (s *Seat) Silence(m raft.Member, atTurn time.Duration) time.Duration {
	t := s.table
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range s.bonds {
		if b.link.peer == peerOf(m) && !b.ended {
			return t.running - b.link.goodAt
		}
	}
	if atTurn == raft.Never {
		return atTurn
	}
	return atTurn + t.running - s.polledAt
}

// TakeLosses appends the members to which messages were lost since the last call.
func (s *Seat) TakeLosses(to []raft.Member) []raft.Member {
	t := s.table
	if s.lossSeen.Load() == t.losses.Load() {
		return to
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	seen := s.lossSeen.Swap(t.losses.Load())
	for _, l := range s.links {
		if l.lastLoss > seen {
			to = append(to, l.peer.Member())
		}
	}
	return to
}
