package clientcore

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// newDriverWithLeader returns a driver whose core is connected to the leader, which has address "one" and id 1.
func newDriverWithLeader(t *testing.T, o Options) (*coreDriver, ConnID) {
	o.Addresses = threeAddresses
	s := newCoreDriver(t, o)
	s.core.leaderRoute.addressIndex, s.core.leaderRoute.target = 0, "one"
	if o.Sessionless {
		s.start(OpBarrier, "first")
		id := s.connectTo("one", 1)
		s.respond(id, wire.AppendClientTrue(nil, s.takeRequest(id, wire.MethodBarrier).ID))
		return s, id
	}
	s.start(OpPropose, "first")
	id := s.connectAndOpenSession("one")
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	return s, id
}

// advanceUntilDial advances the clock until the core dials the address, and returns the elapsed time.
func (s *coreDriver) advanceUntilDial(address string) time.Duration {
	s.t.Helper()
	from, dials := s.now, len(s.dials)
	for len(s.dials) == dials {
		s.advanceToDeadline()
	}
	require.Equal(s.t, address, s.dials[len(s.dials)-1].Address)
	return s.now - from
}

// advanceUntilProbe advances the clock until the core sends a leadership probe on the connection.
func (s *coreDriver) advanceUntilProbe(id ConnID) wire.ClientRequest {
	s.t.Helper()
	for len(s.sent[id]) == 0 {
		s.advanceToDeadline()
	}
	return s.takeRequest(id, wire.MethodBarrier)
}

func TestClientSwitchesFromASilentLeaderToTheNewLeader(t *testing.T) {
	s, one := newDriverWithLeader(t, Options{})
	s.start(OpPropose, "a")
	s.start(OpQuery, "q")
	first := s.takeRequest(one, wire.MethodPropose)
	require.Less(t, s.advanceUntilDial("two"), 400*time.Millisecond)
	two := s.connectTo("two", 2)
	s.fail(two, s.advanceUntilProbe(two), &wire.NotLeaderError{Leader: 1, Address: "one"})
	s.fail(two, s.advanceUntilProbe(two), wire.ErrNoLeader)
	require.NotContains(t, s.hangups, one, "the silent server may still be the leader")
	s.fail(two, s.advanceUntilProbe(two), &wire.NotLeaderError{Leader: 3, Address: "three"})
	three := s.connectTo("three", 3)
	require.NotContains(t, s.hangups, one, "the other one has not confirmed that it leads")
	s.respond(three, wire.AppendClientTrue(nil, s.advanceUntilProbe(three).ID))
	require.Contains(t, s.hangups, one)
	again := s.takeRequest(three, wire.MethodPropose)
	require.EqualValues(t, 77, again.Session)
	require.Equal(t, first.Sequence, again.Sequence, "it may have been applied")
	s.succeed(three, again)
	s.succeed(three, s.takeRequest(three, wire.MethodQuery))
	require.NoError(t, s.completed["a"].Err)
	require.NoError(t, s.completed["q"].Err)
	require.Less(t, s.now, time.Second)
	require.Contains(t, s.hangups, two, "the candidate link is closed")
}

// An open connection produces no further event, so the core must send on it immediately after the redirect.
func TestRedirectReusesAnOpenCandidateLink(t *testing.T) {
	s, one := newDriverWithLeader(t, Options{})
	s.start(OpPropose, "a")
	first := s.takeRequest(one, wire.MethodPropose)
	s.advanceUntilDial("two")
	two := s.connectTo("two", 2)
	s.advanceUntilProbe(two)
	s.fail(one, first, &wire.NotLeaderError{Leader: 2, Address: "two"})
	again := s.takeRequest(two, wire.MethodPropose)
	require.Equal(t, first.Sequence, again.Sequence)
	s.succeed(two, again)
	require.NoError(t, s.completed["a"].Err)
}

// A command without a session cannot be retried, so it fails when the client switches to a new leader.
func TestFailoverFailsASessionlessCommandWithErrUnknown(t *testing.T) {
	s, _ := newDriverWithLeader(t, Options{Sessionless: true})
	s.start(OpPropose, "a")
	s.advanceUntilDial("two")
	two := s.connectTo("two", 2)
	require.NotContains(t, s.completed, "a")
	s.respond(two, wire.AppendClientTrue(nil, s.advanceUntilProbe(two).ID))
	require.ErrorIs(t, s.completed["a"].Err, wire.ErrUnknown)
	require.Empty(t, s.sent[two])
}

// A slow Apply or a slow query is no reason to leave a server, even if the server also answers pings slowly.
func TestClientStaysConnectedToASlowServer(t *testing.T) {
	for _, lag := range []time.Duration{0, 300 * time.Millisecond, 2500 * time.Millisecond} {
		s, one := newDriverWithLeader(t, Options{})
		s.start(OpPropose, "slow")
		r := s.takeRequest(one, wire.MethodPropose)
		type answer struct {
			at   time.Duration
			ping wire.ClientRequest
		}
		var due []answer // sorted by time
		for s.now < 10*time.Second {
			next := s.core.Deadline()
			if len(due) > 0 && due[0].at <= next {
				s.now = due[0].at
				s.respond(one, wire.AppendClientTrue(nil, due[0].ping.ID))
				due = due[1:]
			} else {
				s.advanceToDeadline()
			}
			for _, ping := range s.sent[one] {
				due = append(due, answer{s.now + lag, ping})
			}
			s.sent[one] = nil
			for _, d := range s.dials[1:] {
				if l := s.core.findLink(d.Conn); l != nil && !l.connected {
					s.connectLink(d, 2)
				}
				s.answerPings(d.Conn)
				if len(s.sent[d.Conn]) > 0 {
					s.fail(d.Conn, s.takeRequest(d.Conn, wire.MethodBarrier), &wire.NotLeaderError{Leader: 1, Address: "one"})
				}
			}
		}
		if lag == 0 {
			require.Len(t, s.dials, 1, "no other server is dialed")
		}
		require.NotContains(t, s.hangups, one, "a ping takes %v", lag)
		s.succeed(one, r)
		require.NoError(t, s.completed["slow"].Err)
	}
}

// The other servers report no new leader. The connection may be dead, so the client closes it after SilenceMax.
func TestSilentLeaderIsDisconnectedAfterSilenceMax(t *testing.T) {
	s, one := newDriverWithLeader(t, Options{SilenceMax: 4 * time.Second})
	s.start(OpPropose, "a")
	s.advanceUntilDial("two")
	two := s.connectTo("two", 2)
	for s.core.findLink(one) != nil {
		s.answerPings(two)
		if len(s.sent[two]) > 0 {
			s.fail(two, s.takeRequest(two, wire.MethodBarrier), &wire.NotLeaderError{Leader: 1, Address: "one"})
		}
		s.advanceToDeadline()
	}
	require.Equal(t, 4*time.Second, s.now)
}

// A connection can die while its server is healthy, for example when a firewall drops its state.
func TestSecondConnectionToTheSameLeaderReplacesADeadOne(t *testing.T) {
	for _, bytes := range []int{10, 900} {
		s := newCoreDriver(t, Options{})
		s.start(OpPropose, "first")
		one := s.connectAndOpenSession("one")
		s.succeed(one, s.takeRequest(one, wire.MethodPropose))
		for n := range 100 {
			s.core.Start(s.now, OpPropose, make([]byte, bytes), string(rune('a'+n)))
		}
		s.collectActions()
		s.advanceUntilDial("one")
		again := s.connect("one")
		s.respond(again, wire.AppendClientTrue(nil, s.advanceUntilProbe(again).ID))
		if bytes == 900 {
			require.Empty(t, s.hangups, "the ping may be queued behind the data")
			continue
		}
		require.Equal(t, []ConnID{one}, s.hangups)
		require.Len(t, s.sent[again], 100)
		require.Less(t, s.now, 500*time.Millisecond)
	}
}

// Any server can answer a stale query, so a connected follower does so while the leader is silent.
func TestStaleQueriesDoNotWaitForASilentLeader(t *testing.T) {
	s, one := newDriverWithLeader(t, Options{})
	s.start(OpQueryLocal, "stale")
	s.start(OpQuery, "q")
	s.advanceUntilDial("two")
	two := s.connectTo("two", 2)
	s.succeed(two, s.takeRequest(two, wire.MethodQuery))
	require.NoError(t, s.completed["stale"].Err)
	require.NotContains(t, s.completed, "q")
	require.NotContains(t, s.hangups, one)
}

func TestReadAnySwitchesFromASilentServerWithoutProbing(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses, ReadFrom: ReadAny, Seed: 1})
	s.startQuery("first", raft.Consistency{})
	id, at := s.connectLatest()
	s.respondWithIndex(id, s.takeRequest(id, wire.MethodQuery), 1)
	s.startQuery("q", raft.Consistency{})
	for len(s.dials) == 1 {
		s.advanceToDeadline()
	}
	next, other := s.connectLatest()
	require.NotEqual(t, at, other)
	require.Equal(t, []ConnID{id}, s.hangups)
	s.respondWithIndex(next, s.takeRequest(next, wire.MethodQuery), 1)
	require.NoError(t, s.completed["q"].Err)
	require.Less(t, s.now, 500*time.Millisecond)
}

// The server answers a ping just before the candidate link becomes ready, and then falls silent again.
func TestReadAnyReusesItsCandidateLinkAtTheSecondSilence(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses, ReadFrom: ReadAny, Seed: 1})
	s.startQuery("first", raft.Consistency{})
	id, _ := s.connectLatest()
	s.respondWithIndex(id, s.takeRequest(id, wire.MethodQuery), 1)
	s.startQuery("q", raft.Consistency{})
	query := s.takeRequest(id, wire.MethodQuery)
	for len(s.dials) == 1 {
		s.advanceToDeadline()
	}
	s.answerPings(id)
	other, _ := s.connectLatest()
	require.Empty(t, s.hangups)
	for len(s.hangups) == 0 {
		s.advanceToDeadline()
	}
	require.Equal(t, []ConnID{id}, s.hangups)
	require.Len(t, s.dials, 2)
	require.Less(t, s.now, 1500*time.Millisecond)
	require.Equal(t, query.Body, s.takeRequest(other, wire.MethodQuery).Body)
}

func TestNextServerIsDialedWhileADialHangs(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses})
	s.core.leaderRoute.addressIndex, s.core.leaderRoute.target = 0, "one"
	s.start(OpPropose, "a")
	hangs := s.dials[0].Conn
	require.Equal(t, dialStagger, s.advanceUntilDial("two"))
	require.Equal(t, dialStagger, s.advanceUntilDial("three"))
	three := s.connectAndOpenSession("three")
	require.Empty(t, s.hangups, "the other dials may still be needed")
	s.succeed(three, s.takeRequest(three, wire.MethodPropose))
	require.NoError(t, s.completed["a"].Err)
	require.ElementsMatch(t, []ConnID{hangs, s.dials[1].Conn}, s.hangups)
	require.Equal(t, Never, min(s.core.nextFailoverStepAt(&s.core.leaderRoute), s.core.linkDeadline(s.core.findLink(three))))
}

// The leader is far away. The nearby servers respond first and keep redirecting to it, which must not abort the slow
// connection attempt.
func TestClientReachesALeaderWithASlowHandshake(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses})
	s.core.leaderRoute.addressIndex, s.core.leaderRoute.target = 0, "one"
	s.start(OpPropose, "a")
	far := s.dials[0]
	for s.now < 2*time.Second {
		s.advanceToDeadline()
		if d := s.dials[len(s.dials)-1]; d != far && s.core.findLink(d.Conn) != nil && !s.core.findLink(d.Conn).connected {
			id := s.connectTo(d.Address, uint64(d.Conn))
			s.fail(id, s.takeRequest(id, wire.MethodSessionOpen), &wire.NotLeaderError{Leader: 1, Address: "one"})
		}
	}
	require.NotContains(t, s.hangups, far.Conn)
	for _, d := range s.dials[1:] {
		require.NotEqual(t, "one", d.Address, "one attempt is enough")
	}
	s.dials = append(s.dials, far)
	s.succeed(far.Conn, s.takeRequest(s.connectAndOpenSession("one"), wire.MethodPropose))
	require.NoError(t, s.completed["a"].Err)
	require.Less(t, len(s.dials), 20)
}

// enableMemberRefresh makes the core request the member list periodically, as it does outside of tests.
func (s *coreDriver) enableMemberRefresh() { s.core.options.noMemberRefresh = false }

func memberAddresses(addresses ...string) (all []wire.ClientAddress) {
	for n, address := range addresses {
		all = append(all, wire.ClientAddress{ID: uint64(n + 1), Address: address})
	}
	return all
}

func (s *coreDriver) respondWithMembers(id ConnID, r wire.ClientRequest, members []wire.ClientAddress) {
	hello := wire.ClientHello{Version: 1, Feed: true, Cluster: make([]byte, 16), Members: members}
	raw, err := wire.AppendClientValue(nil, r.ID, hello)
	require.NoError(s.t, err)
	s.respond(id, raw)
}

// The servers are replaced one after another while the client makes no calls.
func TestIdleClientSurvivesTheReplacementOfAllServers(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: []string{"a"}})
	s.enableMemberRefresh()
	s.start(OpPropose, "first")
	id := s.connectAndOpenSession("a")
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	var pauses []time.Duration
	for range 8 {
		last := s.now
		s.advanceToDeadline()
		pauses = append(pauses, s.now-last)
		s.respondWithMembers(id, s.takeRequest(id, wire.MethodHello), memberAddresses("a"))
	}
	require.LessOrEqual(t, pauses[0], refreshIntervalMin)
	require.Greater(t, pauses[7], refreshIntervalMax/2-1)
	require.LessOrEqual(t, pauses[7], refreshIntervalMax)

	for _, next := range []string{"b", "c", "d"} {
		s.advanceToDeadline()
		s.respondWithMembers(id, s.takeRequest(id, wire.MethodHello), memberAddresses(next))
		s.core.Disconnected(s.now, id, errors.New("reset"))
		s.collectActions()
		for d := s.dials[len(s.dials)-1]; d.Conn == id || d.Address != next; d = s.dials[len(s.dials)-1] {
			if d.Conn != id && s.core.findLink(d.Conn) != nil {
				s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
				s.collectActions()
			}
			s.advanceToDeadline()
		}
		id = s.connectTo(next, 1, memberAddresses(next)...)
	}
	s.start(OpPropose, "last")
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	require.NoError(t, s.completed["last"].Err)
}

func TestIdleClientBacksOffWhileNoServerIsReachable(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses})
	s.enableMemberRefresh()
	s.start(OpPropose, "first")
	id := s.connectAndOpenSession(s.dials[0].Address)
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	for s.now < 10*time.Minute {
		s.advanceToDeadline()
		if d := s.dials[len(s.dials)-1]; s.core.findLink(d.Conn) != nil {
			s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
			s.collectActions()
		}
	}
	require.Greater(t, len(s.dials), 30)
	require.Less(t, len(s.dials), 130)
}

// All servers have moved, and the options still give their old addresses.
func TestMovedServerIsFoundAtItsAdvertisedAddress(t *testing.T) {
	s := newCoreDriver(t, Options{ByID: map[raft.ServerID]string{1: "old 1", 2: "old 2"}, Addresses: []string{"seed"}})
	s.core.leaderRoute.addressIndex, s.core.leaderRoute.target = 0, "seed"
	s.start(OpPropose, "a")
	seed := s.connectTo("seed", 3, memberAddresses("new 1", "new 2")...)
	s.fail(seed, s.takeRequest(seed, wire.MethodSessionOpen), &wire.NotLeaderError{Leader: 1, Address: "new 1"})
	for tries := 0; ; tries++ {
		require.Less(t, tries, 6)
		d := s.dials[len(s.dials)-1]
		if d.Address == "new 1" {
			break
		}
		if d.Address == "seed" {
			id := s.connectTo("seed", 3)
			s.fail(id, s.takeRequest(id, wire.MethodSessionOpen), &wire.NotLeaderError{Leader: 1, Address: "new 1"})
		} else {
			s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
			s.collectActions()
		}
		if s.dials[len(s.dials)-1] == d {
			s.advanceToDeadline()
		}
	}
}

func TestSwitchFromABusyFollowerDoesNotLoseACommandWithoutASession(t *testing.T) {
	s, one := newDriverWithLeader(t, Options{Sessionless: true})
	s.start(OpPropose, "a")
	for len(s.dials) == 1 {
		if len(s.sent[one]) > 0 {
			s.fail(one, s.takeRequest(one, wire.MethodPropose), wire.ErrBusy)
		}
		s.advanceToDeadline()
	}
	two := s.connectTo("two", 2)
	probe := s.advanceUntilProbe(two)
	for len(s.sent[one]) == 0 {
		s.advanceToDeadline()
	}
	inFlight := s.takeRequest(one, wire.MethodPropose)
	s.respond(two, wire.AppendClientTrue(nil, probe.ID))
	require.NotContains(t, s.completed, "a")
	s.fail(one, inFlight, wire.ErrBusy)
	require.Contains(t, s.hangups, one)
	s.succeed(two, s.takeRequest(two, wire.MethodPropose))
	require.NoError(t, s.completed["a"].Err)
}

func TestIdleClientTriesEveryServerAtOnceButOnlyOnceAfterALoss(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses})
	s.enableMemberRefresh()
	s.start(OpPropose, "first")
	id := s.connectAndOpenSession(s.dials[0].Address)
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	s.now += refreshIntervalMin
	tried := map[string]bool{}
	for end := s.now + refreshIntervalMin/2; s.now < end; {
		if d := s.dials[len(s.dials)-1]; s.core.findLink(d.Conn) != nil {
			tried[d.Address] = true
			s.core.Disconnected(s.now, d.Conn, errors.New("refused"))
			s.collectActions()
		} else {
			s.advanceToDeadline()
		}
		require.LessOrEqual(t, len(s.dials), 6)
	}
	require.Len(t, tried, 3)
}

func TestSilenceLimitGrowsWithALateAnswer(t *testing.T) {
	s, one := newDriverWithLeader(t, Options{})
	s.start(OpPropose, "a")
	s.takeRequest(one, wire.MethodPropose)
	s.advanceToDeadline()
	s.advanceTime(2 * time.Second)
	s.answerPings(one)
	answered := s.now
	for s.core.findLink(one) != nil {
		s.advanceToDeadline()
	}
	require.Equal(t, 8*time.Second, s.now-answered)
}

func TestFormerLeaderMayFinishAResponseThatKeepsArriving(t *testing.T) {
	s, one := newDriverWithLeader(t, Options{Sessionless: true})
	s.start(OpPropose, "executed")
	s.start(OpPropose, "refused")
	executed := s.takeRequest(one, wire.MethodPropose)
	s.fail(one, s.takeRequest(one, wire.MethodPropose), &wire.NotLeaderError{Leader: 2, Address: "two"})
	for range 10 {
		s.core.Heard(s.now, one)
		s.core.ExtendDrain(s.now, one)
		s.advanceTime(time.Second)
	}
	s.succeed(one, executed)
	require.NoError(t, s.completed["executed"].Err)
}

// Every server accepts one read, which takes 700 ms, and refuses the other as busy.
func TestSlowReadSurvivesFailoversBetweenBusyServers(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses, ReadFrom: ReadAny, Seed: 1, BackoffMin: time.Millisecond, BackoffMax: 20 * time.Millisecond})
	s.startQuery("slow", raft.Consistency{})
	s.startQuery("refused", raft.Consistency{})
	var accepted wire.ClientRequest
	var acceptedAt time.Duration
	var id ConnID
	for dials := 0; len(s.completed) == 0; s.advanceTime(10 * time.Millisecond) {
		require.Less(t, s.now, 10*time.Second, "the client leaves every server before it can answer")
		if dials < len(s.dials) {
			dials = len(s.dials)
			id, _ = s.connectLatest()
		}
		for s.answerPings(id); len(s.sent[id]) > 0; s.answerPings(id) {
			if r := s.takeRequest(id, wire.MethodQuery); string(r.Body) == "slow" {
				accepted, acceptedAt = r, s.now
			} else {
				s.fail(id, r, wire.ErrBusy)
			}
		}
		if s.now-acceptedAt >= 700*time.Millisecond {
			s.respondWithIndex(id, accepted, 1)
		}
	}
	require.Contains(t, s.completed, "slow")
	require.NoError(t, s.completed["slow"].Err)
}
