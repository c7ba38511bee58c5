package clientcore

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// connectLatest completes the latest dial and its hello, and returns the server's address.
func (s *coreDriver) connectLatest() (ConnID, string) {
	s.t.Helper()
	d := s.dials[len(s.dials)-1]
	s.core.Connected(s.now, d.Conn)
	s.collectActions()
	hello := s.takeRequest(d.Conn, wire.MethodHello)
	raw, err := wire.AppendClientValue(nil, hello.ID, wire.ClientHello{
		Version: 1, Cluster: bytes.Repeat([]byte{1}, 16), Server: uint64(d.Conn), CommandBytesMax: 1000, Feed: true,
	})
	require.NoError(s.t, err)
	s.respond(d.Conn, raw)
	return d.Conn, d.Address
}

// respondWithIndex responds to a command or query with a result and a log index.
func (s *coreDriver) respondWithIndex(id ConnID, r wire.ClientRequest, index raft.Index) {
	require.True(s.t, r.Indexed)
	s.respond(id, wire.AppendClientIndexed(nil, r.ID, index, r.Body))
}

func (s *coreDriver) startQuery(name string, c raft.Consistency) {
	s.core.Start(s.now, OpQuery, []byte(name), name, c)
	s.collectActions()
}

var threeAddresses = []string{"one", "two", "three"}

func TestQueriesGoToAnyServerAndCommandsToTheLeader(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses, ReadFrom: ReadAny, Sessionless: true, Seed: 5})
	s.startQuery("q", raft.Consistency{Level: raft.Bounded, MaxAge: time.Second})
	near, at := s.connectLatest()
	r := s.takeRequest(near, wire.MethodQuery)
	require.True(t, r.Any)
	require.Equal(t, raft.Consistency{Level: raft.Bounded, MaxAge: time.Second}, r.Consistency)
	s.respondWithIndex(near, r, 7)
	require.EqualValues(t, 7, s.core.Seen())
	require.NoError(t, s.completed["q"].Err)

	s.start(OpPropose, "a")
	require.Len(t, s.dials, 2, "commands have a connection of their own")
	lead, _ := s.connectLatest()
	s.fail(lead, s.takeRequest(lead, wire.MethodBarrier), &wire.NotLeaderError{Leader: 9, Address: "four"})
	lead, leader := s.connectLatest()
	require.Equal(t, "four", leader)
	s.respond(lead, wire.AppendClientTrue(nil, s.takeRequest(lead, wire.MethodBarrier).ID)) // The leader has the entry that the client has seen.
	s.respondWithIndex(lead, s.takeRequest(lead, wire.MethodPropose), 30)

	s.startQuery("own", raft.Consistency{Level: raft.Bounded, MinIndex: 9})
	r = s.takeRequest(near, wire.MethodQuery)
	require.EqualValues(t, 30, r.Consistency.MinIndex, "it sees the command that was answered")
	// The read route leaves a server that refuses, but does not follow its redirect to the leader.
	s.fail(near, r, &wire.NotLeaderError{Leader: 9, Address: "four"})
	s.advanceToDeadline()
	near, next := s.connectLatest()
	require.NotEqual(t, at, next)
	s.fail(near, s.takeRequest(near, wire.MethodQuery), wire.ErrBehind)
	s.advanceToDeadline()
	near, last := s.connectLatest()
	require.NotEqual(t, next, last)
	s.respondWithIndex(near, s.takeRequest(near, wire.MethodQuery), 31)
	require.NoError(t, s.completed["own"].Err)

	s.startQuery("stays", raft.Consistency{})
	r = s.takeRequest(near, wire.MethodQuery)
	require.Zero(t, r.Consistency, "a linearizable query needs no minimum")
	s.respondWithIndex(near, r, 31)
	s.startQuery("stale", raft.Consistency{Level: raft.Stale})
	s.respondWithIndex(near, s.takeRequest(near, wire.MethodQuery), 29)
	require.EqualValues(t, 31, s.core.Seen())
}

// ErrResultTooLarge and ErrQuery both mean that the request was executed, so later reads must reflect their index.
func TestResultErrorsAdvanceTheSeenIndex(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses, Sessionless: true})
	s.start(OpPropose, "a")
	id, _ := s.connectLatest()
	r := s.takeRequest(id, wire.MethodPropose)
	s.respond(id, wire.AppendClientErrorAt(nil, r.ID, 40, wire.ErrResultTooLarge))
	require.ErrorIs(t, s.completed["a"].Err, wire.ErrResultTooLarge)
	require.EqualValues(t, 40, s.core.Seen())
	s.startQuery("q", raft.Consistency{Level: raft.Bounded, MinIndex: 9})
	r = s.takeRequest(id, wire.MethodQuery)
	require.EqualValues(t, 40, r.Consistency.MinIndex)
	s.respond(id, wire.AppendClientErrorAt(nil, r.ID, 41, fmt.Errorf("%w: no such key", wire.ErrQuery)))
	require.ErrorIs(t, s.completed["q"].Err, wire.ErrQuery)
	require.EqualValues(t, 41, s.core.Seen())
}

// A partial response on one connection advances the core's clock past the time of a retry on another. Deadline must
// still report that retry.
func TestDeadlineThatPassesDuringAPartialReadStillFires(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses, ReadFrom: ReadAny, Sessionless: true, Seed: 5})
	s.startQuery("q", raft.Consistency{Level: raft.Stale})
	near, _ := s.connectLatest()
	s.start(OpPropose, "a")
	lead := s.dials[len(s.dials)-1]
	dials := len(s.dials)
	s.core.Disconnected(s.now, lead.Conn, errors.New("refused"))
	s.collectActions()
	require.Len(t, s.dials, dials)
	s.now = s.core.Deadline() + 1
	s.core.Heard(s.now, near)
	require.LessOrEqual(t, s.core.Deadline(), s.now)
	s.core.Tick(s.now)
	s.collectActions()
	require.Len(t, s.dials, dials+1)
}

func TestReadLeaderQueriesAskForTheLeader(t *testing.T) {
	s := newCoreDriver(t, Options{Sessionless: true})
	s.startQuery("q", raft.Consistency{Level: raft.Lease})
	id, _ := s.connectLatest()
	r := s.takeRequest(id, wire.MethodQuery)
	require.False(t, r.Any)
	require.Equal(t, raft.Lease, r.Consistency.Level)
	s.fail(id, r, &wire.NotLeaderError{Leader: 2, Address: "two"})
	id, address := s.connectLatest()
	require.Equal(t, "two", address)
	s.respondWithIndex(id, s.takeRequest(id, wire.MethodQuery), 1)
}

func TestReadAnyClientsSpreadEvenlyBeforeAndAfterAFailure(t *testing.T) {
	first, second := map[string]int{}, map[[2]string]int{}
	for seed := range uint64(600) {
		s := newCoreDriver(t, Options{Addresses: threeAddresses, ReadFrom: ReadAny, Seed: seed})
		s.startQuery("q", raft.Consistency{})
		id, at := s.connectLatest()
		first[at]++
		s.core.Disconnected(s.now, id, errServerSilent)
		s.collectActions()
		s.advanceToDeadline()
		_, next := s.connectLatest()
		require.NotEqual(t, at, next)
		second[[2]string{at, next}]++
	}
	for _, a := range threeAddresses {
		require.Greater(t, first[a], 150)
		for _, b := range threeAddresses {
			if a != b {
				require.Greater(t, second[[2]string{a, b}], 60, "from %s to %s", a, b)
			}
		}
	}
}

// Switching gives a restarted server its share of the readers again, and no query fails because of it.
func TestReadAnySwitchesServersPeriodically(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses, ReadFrom: ReadAny, Seed: 1})
	s.startQuery("first", raft.Consistency{})
	id, at := s.connectLatest()
	s.respondWithIndex(id, s.takeRequest(id, wire.MethodQuery), 1)
	s.now += rebalanceIntervalMin - 1
	s.startQuery("under way", raft.Consistency{})
	require.Len(t, s.dials, 1)
	s.now += rebalanceIntervalMin + 1
	s.startQuery("second", raft.Consistency{})
	require.Len(t, s.dials, 2)
	s.respondWithIndex(id, s.takeRequest(id, wire.MethodQuery), 2)
	require.NoError(t, s.completed["under way"].Err)
	require.Contains(t, s.hangups, id, "the link closes after its last response")
	next, address := s.connectLatest()
	require.NotEqual(t, at, address)
	s.respondWithIndex(next, s.takeRequest(next, wire.MethodQuery), 3)
	require.NoError(t, s.completed["second"].Err)
}

func TestInvalidConsistencyArgumentsAreRejected(t *testing.T) {
	s := newCoreDriver(t, Options{})
	for name, c := range map[string][]raft.Consistency{"unknown": {{Level: 4}}, "two": {{}, {}}, "no bound": {{Level: raft.Bounded}}} {
		s.core.Start(s.now, OpQuery, nil, name, c...)
		s.collectActions()
		require.ErrorIs(t, s.completed[name].Err, wire.ErrMalformed)
	}
	s.core.Start(s.now, OpPropose, nil, "command", raft.Consistency{})
	s.collectActions()
	require.ErrorIs(t, s.completed["command"].Err, wire.ErrMalformed)
	require.ErrorContains(t, Options{Addresses: threeAddresses, ReadFrom: 2}.Validate(), "ReadFrom")
}

// Only the query for the future index is delayed. The server is the leader, and other calls are pending there.
func TestQueryForAFutureIndexDoesNotDelayOtherCalls(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses, Sessionless: true, BackoffMin: 100 * time.Millisecond, BackoffMax: time.Second, Seed: 5})
	s.start(OpPropose, "slow")
	s.core.Start(s.now, OpStepDown, nil, "down")
	s.startQuery("ahead", raft.Consistency{Level: raft.Bounded, MinIndex: 1000})
	lead, _ := s.connectLatest()
	slow, down := s.takeRequest(lead, wire.MethodPropose), s.sent[lead][0]
	s.sent[lead] = s.sent[lead][1:]
	require.Equal(t, wire.MethodStepDown, down.Method)
	for _, least := range []time.Duration{50, 100, 200, 400, 500, 500} {
		s.fail(lead, s.takeRequest(lead, wire.MethodQuery), wire.ErrBehind)
		s.answerPings(lead)
		require.Empty(t, s.sent[lead], "it is asked again after a pause that grows")
		s.startQuery("meanwhile", raft.Consistency{Level: raft.Bounded, MinIndex: 1})
		s.respondWithIndex(lead, s.takeRequest(lead, wire.MethodQuery), 7)
		require.NoError(t, s.completed["meanwhile"].Err)
		delete(s.completed, "meanwhile")
		rests := s.core.leaderRoute.delayed.first.delayedUntil - s.now
		require.GreaterOrEqual(t, rests, least*time.Millisecond)
		require.LessOrEqual(t, rests, 2*least*time.Millisecond)
		s.advanceTime(rests)
	}
	require.Len(t, s.dials, 1)
	require.Empty(t, s.hangups)
	s.respondWithIndex(lead, slow, 1000)
	s.respond(lead, wire.AppendClientTrue(nil, down.ID))
	s.respondWithIndex(lead, s.takeRequest(lead, wire.MethodQuery), 1000)
	for _, name := range []string{"slow", "down", "ahead"} {
		require.NoError(t, s.completed[name].Err)
	}
	require.Equal(t, Never, s.core.Deadline())
}

func TestDelayedQueryHandlesCancelCloseAndFailover(t *testing.T) {
	put := func() (*coreDriver, Handle, ConnID) {
		s := newCoreDriver(t, Options{Addresses: threeAddresses, Sessionless: true, Seed: 5})
		h := s.core.Start(s.now, OpQuery, nil, "ahead", raft.Consistency{Level: raft.Bounded, MinIndex: 1000})
		s.collectActions()
		lead, _ := s.connectLatest()
		s.fail(lead, s.takeRequest(lead, wire.MethodQuery), wire.ErrBehind)
		return s, h, lead
	}
	s, h, _ := put()
	s.core.Cancel(s.now, h, errServerSilent)
	s.collectActions()
	require.ErrorIs(t, s.completed["ahead"].Err, wire.ErrNotSent)
	require.ErrorIs(t, s.completed["ahead"].Err, wire.ErrBehind)
	require.Equal(t, Never, s.core.Deadline())

	s, _, _ = put()
	s.core.Close(s.now)
	s.collectActions()
	require.ErrorIs(t, s.completed["ahead"].Err, wire.ErrClosed)

	s, _, lead := put() // the leader disconnects during the delay, so the query goes to the next server
	s.core.Disconnected(s.now, lead, errServerSilent)
	s.collectActions()
	require.Len(t, s.dials, 1)
	s.advanceToDeadline()
	lead, _ = s.connectLatest()
	s.respondWithIndex(lead, s.takeRequest(lead, wire.MethodQuery), 1000)
	require.NoError(t, s.completed["ahead"].Err)
}

// The old link must stay open for its pending responses. Otherwise a slow query would be restarted at every switch and
// never finish.
func TestReadAnyAwaitsPendingResponsesFromALaggingServer(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: threeAddresses, ReadFrom: ReadAny, Seed: 5})
	s.startQuery("slow", raft.Consistency{})
	s.startQuery("ahead", raft.Consistency{Level: raft.Bounded, MinIndex: 1000})
	left, _ := s.connectLatest()
	slow := s.takeRequest(left, wire.MethodQuery)
	s.fail(left, s.takeRequest(left, wire.MethodQuery), wire.ErrBehind)
	s.advanceToDeadline()
	near, _ := s.connectLatest()
	require.NotEqual(t, left, near)
	s.respondWithIndex(near, s.takeRequest(near, wire.MethodQuery), 1000)
	require.NoError(t, s.completed["ahead"].Err)
	for range 10 {
		s.advanceToDeadline()
		s.respond(left, wire.AppendClientTrue(nil, s.takeRequest(left, wire.MethodPing).ID))
	}
	s.respondWithIndex(left, slow, 8)
	require.NoError(t, s.completed["slow"].Err)
	require.Equal(t, []ConnID{left}, s.hangups)
	require.Len(t, s.dials, 2)
}
