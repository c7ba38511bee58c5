package client

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// begin returns a story of a client that has a session with a server that leads: "one", with id 1.
func begin(t *testing.T, o coreOptions) (*story, connID) {
	o.Addresses = three
	s := newStory(t, o)
	s.core.lead.rotation, s.core.lead.target = 0, "one"
	if o.Sessionless {
		s.start(OpBarrier, "first")
		id := s.connectTo("one", 1)
		s.answer(id, wire.AppendClientTrue(nil, s.next(id, wire.MethodBarrier).ID))
		return s, id
	}
	s.start(OpPropose, "first")
	id := s.open("one")
	s.succeed(id, s.next(id, wire.MethodPropose))
	return s, id
}

// until passes time until the client connects to one more server, and returns how long that was.
func (s *story) until(address string) time.Duration {
	s.t.Helper()
	from, dials := s.now, len(s.dials)
	for len(s.dials) == dials {
		s.wake()
	}
	require.Equal(s.t, address, s.dials[len(s.dials)-1].Address)
	return s.now - from
}

// asked passes time until a server is asked who leads.
func (s *story) asked(id connID) wire.ClientRequest {
	s.t.Helper()
	for len(s.sent[id]) == 0 {
		s.wake()
	}
	return s.next(id, wire.MethodBarrier)
}

func TestSilentLeaderIsLeftForTheOneThatHasTakenOver(t *testing.T) {
	s, one := begin(t, coreOptions{})
	s.start(OpPropose, "a")
	s.start(OpQuery, "q")
	first := s.next(one, wire.MethodPropose)
	require.Less(t, s.until("two"), 400*time.Millisecond)
	two := s.connectTo("two", 2)
	s.fail(two, s.asked(two), &wire.NotLeaderError{Leader: 1, Address: "one"})
	s.fail(two, s.asked(two), wire.ErrNoLeader)
	require.NotContains(t, s.hung, one, "nobody leads: the silent server may still do so")
	s.fail(two, s.asked(two), &wire.NotLeaderError{Leader: 3, Address: "three"})
	three := s.connectTo("three", 3)
	require.NotContains(t, s.hung, one, "the other one has not confirmed that it leads")
	s.answer(three, wire.AppendClientTrue(nil, s.asked(three).ID))
	require.Contains(t, s.hung, one)
	again := s.next(three, wire.MethodPropose)
	require.EqualValues(t, 77, again.Session)
	require.Equal(t, first.Sequence, again.Sequence, "it may have been applied")
	s.succeed(three, again)
	s.succeed(three, s.next(three, wire.MethodQuery))
	require.NoError(t, s.ended["a"].Err)
	require.NoError(t, s.ended["q"].Err)
	require.Less(t, s.now, time.Second)
	require.Contains(t, s.hung, two, "it is of no use any more")
}

// Nothing more happens to a connection that stands already, so the client has to use it at once.
func TestSilentServerThatNamesTheNextLeaderIsLeftForAConnectionThatStands(t *testing.T) {
	s, one := begin(t, coreOptions{})
	s.start(OpPropose, "a")
	first := s.next(one, wire.MethodPropose)
	s.until("two")
	two := s.connectTo("two", 2)
	s.asked(two)
	s.fail(one, first, &wire.NotLeaderError{Leader: 2, Address: "two"})
	again := s.next(two, wire.MethodPropose)
	require.Equal(t, first.Sequence, again.Sequence)
	s.succeed(two, again)
	require.NoError(t, s.ended["a"].Err)
}

// What cannot be repeated ends when the leader that it was sent to is left.
func TestSilentLeaderOwesACommandWithoutASessionForNoLongerThanItLeads(t *testing.T) {
	s, _ := begin(t, coreOptions{Sessionless: true})
	s.start(OpPropose, "a")
	s.until("two")
	two := s.connectTo("two", 2)
	require.NotContains(t, s.ended, "a")
	s.answer(two, wire.AppendClientTrue(nil, s.asked(two).ID))
	require.ErrorIs(t, s.ended["a"].Err, ErrUnknown)
	require.Empty(t, s.sent[two])
}

// A long Apply, or a query that takes two seconds, is no reason to leave a server; nor is one that takes its time
// over pings, too.
func TestSlowServerIsNotLeft(t *testing.T) {
	for _, lag := range []time.Duration{0, 300 * time.Millisecond, 2500 * time.Millisecond} {
		s, one := begin(t, coreOptions{})
		s.start(OpPropose, "slow")
		r := s.next(one, wire.MethodPropose)
		type answer struct {
			at   time.Duration
			ping wire.ClientRequest
		}
		var due []answer // in order
		for s.now < 10*time.Second {
			next := s.core.Deadline()
			if len(due) > 0 && due[0].at <= next {
				s.now = due[0].at
				s.answer(one, wire.AppendClientTrue(nil, due[0].ping.ID))
				due = due[1:]
			} else {
				s.wake()
			}
			for _, ping := range s.sent[one] {
				due = append(due, answer{s.now + lag, ping})
			}
			s.sent[one] = nil
			for _, d := range s.dials[1:] {
				if l := s.core.find(d.Conn); l != nil && !l.made {
					s.connectLink(d, 2)
				}
				s.answerPings(d.Conn)
				if len(s.sent[d.Conn]) > 0 {
					s.fail(d.Conn, s.next(d.Conn, wire.MethodBarrier), &wire.NotLeaderError{Leader: 1, Address: "one"})
				}
			}
		}
		if lag == 0 {
			require.Len(t, s.dials, 1, "nobody else is asked")
		}
		require.NotContains(t, s.hung, one, "a ping takes %v", lag)
		s.succeed(one, r)
		require.NoError(t, s.ended["slow"].Err)
	}
}

// The others know of no other leader: the connection may be dead, and is given up after SilenceMax as ever.
func TestSilentServerThatLeadsIsGivenUpInTheEnd(t *testing.T) {
	s, one := begin(t, coreOptions{SilenceMax: 4 * time.Second})
	s.start(OpPropose, "a")
	s.until("two")
	two := s.connectTo("two", 2)
	for s.core.find(one) != nil {
		s.answerPings(two)
		if len(s.sent[two]) > 0 {
			s.fail(two, s.next(two, wire.MethodBarrier), &wire.NotLeaderError{Leader: 1, Address: "one"})
		}
		s.wake()
	}
	require.Equal(t, 4*time.Second, s.now)
}

// A connection can die without its server: a firewall has forgotten it.
func TestSecondConnectionToTheSameLeaderReplacesADeadOne(t *testing.T) {
	for _, bytes := range []int{10, 900} {
		s := newStory(t, coreOptions{})
		s.start(OpPropose, "first")
		one := s.open("one")
		s.succeed(one, s.next(one, wire.MethodPropose))
		for n := range 100 {
			s.core.Start(s.now, OpPropose, make([]byte, bytes), string(rune('a'+n)))
		}
		s.act()
		s.until("one")
		again := s.connect("one")
		s.answer(again, wire.AppendClientTrue(nil, s.asked(again).ID))
		if bytes == 900 {
			require.Empty(t, s.hung, "much is under way: it may be a slow line")
			continue
		}
		require.Equal(t, []connID{one}, s.hung)
		require.Len(t, s.sent[again], 100)
		require.Less(t, s.now, 500*time.Millisecond)
	}
}

// Any server may answer a query that wants no more than what that one has; a connected follower does so while the
// leader is silent.
func TestStaleQueriesDoNotWaitForASilentLeader(t *testing.T) {
	s, one := begin(t, coreOptions{})
	s.start(OpQueryLocal, "stale")
	s.start(OpQuery, "q")
	s.until("two")
	two := s.connectTo("two", 2)
	s.succeed(two, s.next(two, wire.MethodQuery))
	require.NoError(t, s.ended["stale"].Err)
	require.NotContains(t, s.ended, "q")
	require.NotContains(t, s.hung, one)
}

func TestReadersLeaveASilentServerAtOnce(t *testing.T) {
	s := newStory(t, coreOptions{Addresses: three, ReadFrom: ReadAny, Seed: 1})
	s.query("first", Consistency{})
	id, at := s.meet()
	s.reflect(id, s.next(id, wire.MethodQuery), 1)
	s.query("q", Consistency{})
	for len(s.dials) == 1 {
		s.wake()
	}
	next, other := s.meet()
	require.NotEqual(t, at, other)
	require.Equal(t, []connID{id}, s.hung)
	s.reflect(next, s.next(next, wire.MethodQuery), 1)
	require.NoError(t, s.ended["q"].Err)
	require.Less(t, s.now, 500*time.Millisecond)
}

// The server answers a ping at last, when another one is connected already, and falls silent again.
func TestReadersLeaveAServerThatFallsSilentTwice(t *testing.T) {
	s := newStory(t, coreOptions{Addresses: three, ReadFrom: ReadAny, Seed: 1})
	s.query("first", Consistency{})
	id, _ := s.meet()
	s.reflect(id, s.next(id, wire.MethodQuery), 1)
	s.query("q", Consistency{})
	query := s.next(id, wire.MethodQuery)
	for len(s.dials) == 1 {
		s.wake()
	}
	s.answerPings(id)
	other, _ := s.meet()
	require.Empty(t, s.hung)
	for len(s.hung) == 0 {
		s.wake()
	}
	require.Equal(t, []connID{id}, s.hung)
	require.Len(t, s.dials, 2)
	require.Less(t, s.now, 1500*time.Millisecond)
	require.Equal(t, query.Body, s.next(other, wire.MethodQuery).Body)
}

func TestNextServerIsTriedWhileOneHangs(t *testing.T) {
	s := newStory(t, coreOptions{Addresses: three})
	s.core.lead.rotation, s.core.lead.target = 0, "one"
	s.start(OpPropose, "a")
	hangs := s.dials[0].Conn
	require.Equal(t, attemptDelay, s.until("two"))
	require.Equal(t, attemptDelay, s.until("three"))
	three := s.open("three")
	require.Empty(t, s.hung, "the others may still be wanted")
	s.succeed(three, s.next(three, wire.MethodPropose))
	require.NoError(t, s.ended["a"].Err)
	require.ElementsMatch(t, []connID{hangs, s.dials[1].Conn}, s.hung)
	require.Equal(t, never, min(s.core.othersAt(&s.core.lead), s.core.linkDeadline(s.core.find(three))))
}

// A leader that is far away must be reached although the others, which are near, answer first and name it again and
// again.
func TestLeaderThatTakesLongToReachIsReached(t *testing.T) {
	s := newStory(t, coreOptions{Addresses: three})
	s.core.lead.rotation, s.core.lead.target = 0, "one"
	s.start(OpPropose, "a")
	far := s.dials[0]
	for s.now < 2*time.Second {
		s.wake()
		if d := s.dials[len(s.dials)-1]; d != far && s.core.find(d.Conn) != nil && !s.core.find(d.Conn).made {
			id := s.connectTo(d.Address, uint64(d.Conn))
			s.fail(id, s.next(id, wire.MethodSessionOpen), &wire.NotLeaderError{Leader: 1, Address: "one"})
		}
	}
	require.NotContains(t, s.hung, far.Conn)
	for _, d := range s.dials[1:] {
		require.NotEqual(t, "one", d.Address, "one attempt is enough")
	}
	s.dials = append(s.dials, far)
	s.succeed(far.Conn, s.next(s.open("one"), wire.MethodPropose))
	require.NoError(t, s.ended["a"].Err)
	require.Less(t, len(s.dials), 20)
}

// talk has a core ask for the members by itself, as it does outside of these tests.
func (s *story) talk() { s.core.o.still = false }

func members(addresses ...string) (all []wire.ClientAddress) {
	for n, address := range addresses {
		all = append(all, wire.ClientAddress{ID: uint64(n + 1), Address: address})
	}
	return all
}

func (s *story) name(id connID, r wire.ClientRequest, members []wire.ClientAddress) {
	hello := wire.ClientHello{Version: 1, Cluster: make([]byte, 16), Members: members}
	raw, err := wire.AppendClientValue(nil, r.ID, hello)
	require.NoError(s.t, err)
	s.answer(id, raw)
}

// Every server is replaced while the client has nothing to do.
func TestIdleClientLearnsTheMembersAndOutlivesAllServersThatItKnew(t *testing.T) {
	s := newStory(t, coreOptions{Addresses: []string{"a"}})
	s.talk()
	s.start(OpPropose, "first")
	id := s.open("a")
	s.succeed(id, s.next(id, wire.MethodPropose))
	var pauses []time.Duration
	for range 8 {
		last := s.now
		s.wake()
		pauses = append(pauses, s.now-last)
		s.name(id, s.next(id, wire.MethodHello), members("a"))
	}
	require.LessOrEqual(t, pauses[0], lookMin)
	require.Greater(t, pauses[7], lookMax/2-1)
	require.LessOrEqual(t, pauses[7], lookMax)

	for _, next := range []string{"b", "c", "d"} {
		s.wake()
		s.name(id, s.next(id, wire.MethodHello), members(next))
		s.core.Disconnected(s.now, id, errors.New("reset"))
		s.act()
		for d := s.dials[len(s.dials)-1]; d.Conn == id || d.Address != next; d = s.dials[len(s.dials)-1] {
			if d.Conn != id && s.core.find(d.Conn) != nil {
				s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
				s.act()
			}
			s.wake()
		}
		id = s.connectTo(next, 1, members(next)...)
	}
	s.start(OpPropose, "last")
	s.succeed(id, s.next(id, wire.MethodPropose))
	require.NoError(t, s.ended["last"].Err)
}

// While no server can be reached, a client that nobody uses does not try all the time.
func TestIdleClientAsksSeldomWhenNobodyAnswers(t *testing.T) {
	s := newStory(t, coreOptions{Addresses: three})
	s.talk()
	s.start(OpPropose, "first")
	id := s.open(s.dials[0].Address)
	s.succeed(id, s.next(id, wire.MethodPropose))
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.act()
	for s.now < 10*time.Minute {
		s.wake()
		if d := s.dials[len(s.dials)-1]; s.core.find(d.Conn) != nil {
			s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
			s.act()
		}
	}
	require.Greater(t, len(s.dials), 30)
	require.Less(t, len(s.dials), 130)
}

// The servers have moved, all of them, and the options give the addresses that they had.
func TestServersThatHaveMovedAreFoundByTheAddressThatTheyNameThemselves(t *testing.T) {
	s := newStory(t, coreOptions{ByID: map[raft.ServerID]string{1: "old 1", 2: "old 2"}, Addresses: []string{"seed"}})
	s.core.lead.rotation, s.core.lead.target = 0, "seed"
	s.start(OpPropose, "a")
	seed := s.connectTo("seed", 3, members("new 1", "new 2")...)
	s.fail(seed, s.next(seed, wire.MethodSessionOpen), &wire.NotLeaderError{Leader: 1, Address: "new 1"})
	for tries := 0; ; tries++ {
		require.Less(t, tries, 6)
		d := s.dials[len(s.dials)-1]
		if d.Address == "new 1" {
			break
		}
		if d.Address == "seed" {
			id := s.connectTo("seed", 3)
			s.fail(id, s.next(id, wire.MethodSessionOpen), &wire.NotLeaderError{Leader: 1, Address: "new 1"})
		} else {
			s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
			s.act()
		}
		if s.dials[len(s.dials)-1] == d {
			s.wake()
		}
	}
}
