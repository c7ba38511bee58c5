package links

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	interval = 60 * time.Millisecond
	timeout  = 5 * interval
	groups   = 5
)

var (
	timing = Timing{Interval: interval, Timeout: timeout, DiskTimeout: 2 * timeout}
	peers  = [2]Peer{{ID: 1, Store: raft.StoreID{1}}, {ID: 2, Store: raft.StoreID{2}}}
)

// side is one of two servers. Its replicas do what a real one does with its seat.
type side struct {
	table *Table
	seats [groups]*Seat
	quiet [groups]raft.Round // the round of the quiet period; zero while awake
}

func newSide(k int, run uint64) *side {
	s := &side{table: New(Config{Self: peers[k], Run: run, Slots: 2, ItemsMax: 3})}
	for g := range s.seats {
		s.seats[g] = s.table.Join(raft.GroupID(g+1), timing)
		s.seats[g].SetMembers([]raft.Member{peers[0].Member(), peers[1].Member()})
	}
	return s
}

func (s *side) wake(g int) {
	s.quiet[g] = 0
	s.seats[g].Wake()
}

// runDue gives turns only to the groups for which the table asks.
func (s *side) runDue(now time.Duration) {
	for _, id := range s.table.TakeDue() {
		g := int(id - 1)
		if _, contacts, _ := s.seats[g].Poll(now, nil); len(contacts) > 0 && contacts[0].Ended {
			s.wake(g)
		}
		if sleep, ok := s.seats[g].TakeOffer(); ok {
			s.quiet[g] = sleep.Round
		}
	}
}

// pair is two servers and the network between them. Server g%2 leads group g.
type pair struct {
	t      *testing.T
	now    time.Duration
	sides  [2]*side
	round  raft.Round
	flying []flyingBeat
	delays func() []time.Duration // one for each copy of a beat
}

type flyingBeat struct {
	at   time.Duration
	from int
	beat wire.Beat
}

func newPair(t *testing.T) *pair {
	return &pair{t: t, now: time.Hour, sides: [2]*side{newSide(0, 1<<32), newSide(1, 2<<32)}, delays: noFaults}
}

func noFaults() []time.Duration { return []time.Duration{0} }

func (p *pair) run(d time.Duration) {
	for end := p.now + d; p.now < end; {
		p.now += interval / 3
		for k, s := range p.sides {
			beats, _ := s.table.Tick(p.now, 0)
			for _, b := range beats {
				for _, delay := range p.delays() {
					p.flying = append(p.flying, flyingBeat{p.now + delay, k, b.Beat})
				}
			}
		}
		p.flying = slices.DeleteFunc(p.flying, func(f flyingBeat) bool {
			if f.at <= p.now {
				require.NoError(p.t, p.sides[1-f.from].table.Receive(p.now, peers[f.from], f.beat))
			}
			return f.at <= p.now
		})
		p.sides[0].runDue(p.now)
		p.sides[1].runDue(p.now)
	}
}

func (p *pair) sleep(g int) {
	leader, follower := p.sides[g%2], peers[1-g%2].Member()
	if leader.quiet[g] == 0 && leader.seats[g].Link(follower) == raft.LinkUp {
		p.round++
		leader.quiet[g] = p.round
		leader.seats[g].Sleep(p.now, 1000, []raft.Sleep{{Peer: follower, Term: 1, Round: p.round}})
	}
}

func TestNeitherSideOfABondStaysQuietAlone(t *testing.T) {
	for seed := range uint64(60) {
		r, p := rand.New(rand.NewPCG(seed, 0)), newPair(t)
		var apartSince [2][groups]time.Duration
		var last [2][groups]raft.Round
		loss, late := r.Float64()/2, r.Float64()/3
		p.delays = func() (all []time.Duration) {
			for range 1 + r.IntN(2) {
				if x := r.Float64(); x < late {
					all = append(all, time.Duration(r.Int64N(int64(3*timeout))))
				} else if x > late+loss {
					all = append(all, 0)
				}
			}
			return all
		}
		for step := range uint64(1500) {
			switch k, g, n := r.IntN(2), r.IntN(groups), r.IntN(200); {
			case n == 0:
				p.sides[k] = newSide(k, (3+step)<<32)
			case n < 3:
				p.sides[k].table.Abandon(raft.GroupID(g + 1))
			case n < 10:
				p.sides[k].wake(g)
			case n < 60:
				p.sleep(g)
			}
			p.run(interval / 3)
			for k, s := range p.sides {
				for g, round := range s.quiet {
					if round == 0 || round == p.sides[1-k].quiet[g] || round != last[k][g] {
						apartSince[k][g], last[k][g] = p.now, round
					}
					// Each beat carries three items, so an item may wait for a few acknowledgements.
					if p.now-apartSince[k][g] > 8*timeout {
						t.Fatalf("seed %d: server %d is quiet alone in group %d", seed, k+1, g+1)
					}
				}
			}
		}
		p.delays = noFaults
		p.run(10 * timeout)
		for g := range groups {
			p.sleep(g)
			p.run(timeout)
		}
		require.NotContains(t, p.sides[0].quiet, raft.Round(0), "seed %d", seed)
		require.Equal(t, p.sides[0].quiet, p.sides[1].quiet, "seed %d", seed)
	}
}

func TestPauseCountsNeitherAgainstLinksNorAsClusterTime(t *testing.T) {
	p := newPair(t)
	p.run(timeout)
	p.sleep(0)
	p.run(time.Second)
	p.now += time.Minute
	p.run(time.Second)
	for _, s := range p.sides {
		require.NotZero(t, s.quiet[0])
		clusterTime, _, _ := s.seats[0].Poll(p.now, nil)
		require.InDelta(t, 2*time.Second, clusterTime, float64(2*interval))
	}
}

func TestLeaderThatWentQuietWithoutAPeerIsCalledAfterItsReturn(t *testing.T) {
	p := newPair(t)
	leader := p.sides[0]
	const withoutPeer, withPeer, otherMembers = 0, 2, 4
	leader.seats[otherMembers].SetMembers([]raft.Member{peers[0].Member(), {ID: 3, Store: raft.StoreID{3}}})
	leader.seats[otherMembers].Sleep(p.now, 0, nil)
	leader.seats[withoutPeer].Sleep(p.now, 0, nil)
	called := func(g int) bool {
		_, _, called := leader.seats[g].Poll(p.now, nil)
		return called
	}
	p.run(timeout)
	p.sleep(withPeer)
	require.False(t, called(withoutPeer), "the peer may still be opening its groups")
	p.run(returnTimeouts * timing.DiskTimeout)
	require.True(t, called(withoutPeer))
	require.False(t, called(withPeer))
	require.False(t, called(otherMembers))
}

func TestServerThatIsAlwaysLateStillNoticesADeadPeer(t *testing.T) {
	p := newPair(t)
	p.run(timeout)
	s := p.sides[0]
	for range timeout / interval {
		p.now += time.Second
		s.table.Tick(p.now, 0)
	}
	require.Equal(t, raft.LinkDown, s.seats[0].Link(peers[1].Member()))
}

func TestBothServersWaitLongerIfOneHasThousandsOfGroups(t *testing.T) {
	p := newPair(t)
	for g := range raft.GroupID(10_000) {
		p.sides[0].table.Join(groups+1+g, timing)
	}
	p.run(timeout)
	p.delays = func() []time.Duration { return nil }
	requireLinks := func(want raft.LinkState) {
		for k, s := range p.sides {
			require.Equal(t, want, s.seats[0].Link(peers[1-k].Member()))
		}
	}
	p.run(timeout + time.Second - 2*interval)
	requireLinks(raft.LinkUp)
	p.run(2 * interval)
	requireLinks(raft.LinkDown)
}

func TestMalformedBeatsAreRefused(t *testing.T) {
	p := newPair(t)
	p.run(timeout)
	beats, _ := p.sides[1].table.Tick(p.now+interval, 0)
	for _, change := range []func(*wire.Beat){
		func(b *wire.Beat) { b.Items = []byte{1, 1} },
		func(b *wire.Beat) { b.Timeout = -1 },
		func(b *wire.Beat) { b.AckItems = 7 },
	} {
		b := beats[0].Beat
		change(&b)
		require.Error(t, p.sides[0].table.Receive(p.now, peers[1], b))
	}
}

// After three urgent requests in a row have left the queue, the urgent ones go last.
func TestSlotsGoToTheLowestClassAndThenToTheOldestRequest(t *testing.T) {
	const count, slotCount = 40, 16
	r := rand.New(rand.NewPCG(1, 2))
	table := New(Config{Slots: slotCount})
	var seats []*Seat
	for g := range count {
		seats = append(seats, table.Join(raft.GroupID(g), timing))
	}
	table.TakeDue()
	type request struct {
		seat  int
		class Class
	}
	var waiting, holding []request
	urgentInARow, passedUrgent := 0, 0
	place := func(q request) int {
		if q.class == ClassUrgent && urgentInARow >= 3 {
			return int(classCount)
		}
		return int(q.class)
	}
	for range 20_000 {
		next := request{r.IntN(count), Class(r.IntN(int(classCount)))}
		is := func(q request) bool { return q.seat == next.seat }
		releases := r.IntN(4) == 0
		if releases {
			waiting, holding = slices.DeleteFunc(waiting, is), slices.DeleteFunc(holding, is)
		} else if k := slices.IndexFunc(waiting, is); !slices.ContainsFunc(holding, is) && (k < 0 || next.class < waiting[k].class) {
			waiting = append(slices.DeleteFunc(waiting, is), next)
		}
		slices.SortStableFunc(waiting, func(a, b request) int { return place(a) - place(b) })
		urgentWaits := slices.ContainsFunc(waiting, func(q request) bool { return q.class == ClassUrgent })
		var granted []raft.GroupID
		waiting = slices.DeleteFunc(waiting, func(q request) bool {
			free := [...]int{slotCount, 1}[q.class.pool()]
			for _, h := range holding {
				if h.class.pool() == q.class.pool() {
					free--
				}
			}
			if free > 0 {
				holding, granted = append(holding, q), append(granted, raft.GroupID(q.seat))
			}
			return free > 0
		})
		if releases {
			seats[next.seat].ReleaseSlot()
			require.Equal(t, granted, table.TakeDue())
			for _, q := range holding[len(holding)-len(granted):] {
				switch q.class {
				case ClassUrgent:
					urgentInARow++
				case ClassRanked, ClassNormal:
					urgentInARow = 0
					if urgentWaits {
						passedUrgent++
					}
				default:
				}
			}
		} else {
			require.Equal(t, slices.ContainsFunc(holding, is), seats[next.seat].AcquireSlot(next.class))
		}
	}
	require.NotZero(t, passedUrgent, "no request passed an urgent one")
}
