package links

import (
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func (p *pair) link(k int) raft.LinkState { return p.sides[k].seats[0].Link(peers[1-k].Member()) }

func TestLinkToADistantPeerComesUpAndGoesDown(t *testing.T) {
	p := newPair(t)
	p.delays = func() []time.Duration { return []time.Duration{350 * time.Millisecond} }
	p.run(3 * time.Second)
	for range 100 {
		p.run(interval)
		require.Equal(t, raft.LinkUp, p.link(0))
		require.Equal(t, raft.LinkUp, p.link(1))
	}
	p.delays = func() []time.Duration { return nil }
	p.run(3 * time.Second)
	require.Equal(t, raft.LinkDown, p.link(0))
}

func TestCongestionKeepsALinkUpForALimitedTime(t *testing.T) {
	p := newPair(t)
	p.run(time.Second)
	p.delays = func() []time.Duration { return nil }
	congest := func(d time.Duration) {
		for end := p.now + d; p.now < end; p.run(timeout / 2) {
			p.sides[0].table.Congested(p.now, peers[1])
		}
	}
	congest(raft.CongestionMax - time.Second)
	require.Equal(t, raft.LinkUp, p.link(0))
	require.Equal(t, raft.LinkDown, p.link(1))
	congest(2 * time.Second)
	require.Equal(t, raft.LinkDown, p.link(0))

	seat := p.sides[0].seats[1]
	require.Len(t, seat.TakeCongestion(), 1)
	require.Empty(t, seat.TakeCongestion())
}

func TestGroupsSeeEachOthersBytesInFlight(t *testing.T) {
	s := newSide(0, 1)
	for g, seat := range s.seats {
		seat.SetInflight(func(Peer) int { return 1 << g })
	}
	require.Equal(t, map[Peer]int{peers[1]: 0b11101}, maps.Collect(s.seats[1].OthersInflight))
	s.seats[4].Leave()
	s.seats[3].SetMembers(nil)
	s.seats[2].SetInflight(func(Peer) int { return 0 })
	require.Equal(t, map[Peer]int{peers[1]: 1}, maps.Collect(s.seats[1].OthersInflight))
}

func TestSlowDiskIsNotHung(t *testing.T) {
	s := newSide(0, 1)
	s.table.SetDiskTimeout(4 * time.Second)
	for now := interval; now < 5*time.Second; now += interval {
		s.table.Tick(now, 1)
		require.Equal(t, now >= 4*time.Second+interval, s.table.DiskHung(), now)
	}
}
