package links

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Congestion is the latest time at which the link with a peer was congested.
type Congestion struct {
	Peer Peer
	At   time.Duration
}

// Congested records that small messages to or from a peer wait behind large ones. It schedules no turns: a replica
// reads the report before it looks at its timers.
func (t *Table) Congested(now time.Duration, peer Peer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.links[peer]
	if l == nil {
		return
	}
	l.congestedAt, l.lastCongestion = now, t.congestions.Add(1)
	if t.Active() {
		t.advance(now)
		l.congestedUntil = min(t.running+raft.CongestionGrace, l.goodAt+raft.CongestionMax)
	}
}

// TakeCongestion returns the members whose links were congested since the last call.
func (s *Seat) TakeCongestion() (reports []Congestion) {
	t := s.table
	if s.congestionSeen == t.congestions.Load() {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range s.links {
		if l.lastCongestion > s.congestionSeen {
			reports = append(reports, Congestion{l.peer, l.congestedAt})
		}
	}
	s.congestionSeen = t.congestions.Load()
	return reports
}

// RoundTrips calls report with the least time that a message to each member and its answer now take. It does nothing if
// it has done so within a beat interval.
func (s *Seat) RoundTrips(now time.Duration, report func(raft.ServerID, raft.StoreID, time.Duration)) {
	t := s.table
	if now < s.roundTripsAt || !t.Active() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s.roundTripsAt = now + t.timing.Interval
	for _, l := range s.links {
		if l.up {
			report(l.peer.ID, l.peer.Store, l.roundTrip()-t.timing.Interval) // An acknowledgement waits for the next beat.
		}
	}
}

// RoundTrip returns the time after which a member has lately acknowledged beats, or zero if that is not known.
func (s *Seat) RoundTrip(m raft.Member) time.Duration {
	t := s.table
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.links[peerOf(m)]; l != nil {
		return l.roundTrip()
	}
	return 0
}

// OthersInflight yields each member, with the bytes that the other groups have in flight to it.
func (s *Seat) OthersInflight(yield func(Peer, int) bool) {
	for k, l := range s.links {
		if !yield(l.peer, int(l.inflight.Load())-s.inflight[k]) {
			return
		}
	}
}

// SetInflight records the bytes that the group has in flight to each member.
func (s *Seat) SetInflight(bytesTo func(Peer) int) {
	for k, l := range s.links {
		if bytes := bytesTo(l.peer); bytes != s.inflight[k] {
			l.inflight.Add(int64(bytes - s.inflight[k]))
			s.inflight[k] = bytes
		}
	}
}

// SetDiskTimeout replaces the longest DiskTimeout while d is longer. A replica calls it when it has measured a save.
func (t *Table) SetDiskTimeout(d time.Duration) {
	if t.diskTimeout.Load() != int64(d) {
		t.diskTimeout.Store(int64(d))
	}
}
