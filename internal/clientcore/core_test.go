package clientcore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// coreDriver drives a core step by step. It records the core's actions, and the test plays the servers.
type coreDriver struct {
	t         *testing.T
	core      *Core
	now       time.Duration
	dials     []Dial
	hangups   []ConnID
	completed map[string]Done
	sent      map[ConnID][]wire.ClientRequest // requests that the core has sent and the test has not taken yet
	buf       []byte
}

func newCoreDriver(t *testing.T, o Options) *coreDriver {
	if len(o.Addresses) == 0 {
		o.Addresses = []string{"one"}
	}
	o.noMemberRefresh = true
	core, err := NewCore(o)
	require.NoError(t, err)
	return &coreDriver{t: t, core: core, completed: map[string]Done{}, sent: map[ConnID][]wire.ClientRequest{}}
}

// collectActions records the actions that the core has requested.
func (s *coreDriver) collectActions() {
	a := s.core.Actions()
	s.hangups = append(s.hangups, a.Hangups...)
	s.dials = append(s.dials, a.Dials...)
	for _, id := range a.Writable {
		s.collectRequests(id)
	}
	for _, d := range a.Dones {
		d.Result = bytes.Clone(d.Result)
		require.NotContains(s.t, s.completed, d.Tag, "ended twice")
		s.completed[d.Tag.(string)] = d
	}
}

func (s *coreDriver) collectRequests(id ConnID) {
	s.buf = s.core.TakeOutput(id, nil)
	r := wire.NewClientReader(bytes.NewReader(s.buf), 1<<20, true)
	for {
		raw, err := r.Buffered()
		require.NoError(s.t, err)
		if raw == nil {
			if r.Fill() != nil {
				return
			}
			continue
		}
		request, _, err := wire.ParseClientRequest(r.Keep(raw))
		require.NoError(s.t, err)
		s.sent[id] = append(s.sent[id], request)
	}
}

func (s *coreDriver) start(op Op, name string) Handle {
	h := s.core.Start(s.now, op, []byte(name), name)
	s.collectActions()
	return h
}

func (s *coreDriver) advanceTime(d time.Duration) {
	s.now += d
	s.core.Tick(s.now)
	s.collectActions()
}

// advanceToDeadline advances the clock to the core's next deadline.
func (s *coreDriver) advanceToDeadline() {
	require.NotEqual(s.t, Never, s.core.Deadline())
	s.advanceTime(s.core.Deadline() - s.now)
}

func (s *coreDriver) respond(id ConnID, raw []byte) {
	r, err := wire.ParseClientResponse(raw)
	require.NoError(s.t, err)
	s.core.Received(s.now, id, &r)
	s.collectActions()
}

// takeRequest removes and returns the oldest request on a connection, which must have the given method.
func (s *coreDriver) takeRequest(id ConnID, want wire.Method) wire.ClientRequest {
	s.t.Helper()
	if want != wire.MethodPing {
		s.answerPings(id)
	}
	require.NotEmpty(s.t, s.sent[id], "nothing was sent")
	r := s.sent[id][0]
	s.sent[id] = s.sent[id][1:]
	require.Equal(s.t, want, r.Method)
	return r
}

// answerPings responds to the pings at the front of a connection's requests.
func (s *coreDriver) answerPings(id ConnID) {
	for len(s.sent[id]) > 0 && s.sent[id][0].Method == wire.MethodPing {
		ping := s.sent[id][0]
		s.sent[id] = s.sent[id][1:]
		s.respond(id, wire.AppendClientTrue(nil, ping.ID))
	}
}

func (s *coreDriver) fail(id ConnID, r wire.ClientRequest, err error) {
	s.respond(id, wire.AppendClientError(nil, r.ID, err))
}

func (s *coreDriver) succeed(id ConnID, r wire.ClientRequest) {
	s.respond(id, wire.AppendClientIndexed(nil, r.ID, 0, append([]byte("did "), r.Body...)))
}

// connect completes the latest dial and answers its hello.
func (s *coreDriver) connect(address string) ConnID {
	s.t.Helper()
	return s.connectTo(address, 1)
}

// connectTo is like connect, but sets the server's id and member list.
func (s *coreDriver) connectTo(address string, server uint64, members ...wire.ClientAddress) ConnID {
	s.t.Helper()
	d := s.dials[len(s.dials)-1]
	require.Equal(s.t, address, d.Address)
	return s.connectLink(d, server, members...)
}

// connectLink is like connectTo, but completes the given dial instead of the latest one.
func (s *coreDriver) connectLink(d Dial, server uint64, members ...wire.ClientAddress) ConnID {
	s.t.Helper()
	s.core.Connected(s.now, d.Conn)
	s.collectActions()
	hello := s.takeRequest(d.Conn, wire.MethodHello)
	require.Empty(s.t, s.sent[d.Conn], "nothing is sent before the server has said who it is")
	raw, err := wire.AppendClientValue(nil, hello.ID, wire.ClientHello{Version: 1, Feed: true, Cluster: bytes.Repeat([]byte{1}, 16), Server: server, CommandBytesMax: 1000, Members: members})
	require.NoError(s.t, err)
	s.respond(d.Conn, raw)
	return d.Conn
}

// connectAndOpenSession calls connect and then opens session 77.
func (s *coreDriver) connectAndOpenSession(address string) ConnID {
	s.t.Helper()
	id := s.connect(address)
	r := s.takeRequest(id, wire.MethodSessionOpen)
	s.respond(id, wire.AppendClientSession(nil, r.ID, wire.ClientSession{Session: 77, ExpiryNanos: int64(time.Hour)}))
	return id
}

func TestRetryKeepsItsSequenceNumberAndSendsTheCurrentFloor(t *testing.T) {
	s := newCoreDriver(t, Options{})
	for i := range 3 {
		s.start(OpPropose, fmt.Sprint(i))
	}
	id := s.connectAndOpenSession("one")
	first, second, third := s.takeRequest(id, wire.MethodPropose), s.takeRequest(id, wire.MethodPropose), s.takeRequest(id, wire.MethodPropose)
	require.Equal(t, [3]uint64{1, 2, 3}, [3]uint64{first.Sequence, second.Sequence, third.Sequence})
	require.Equal(t, [3]uint64{1, 1, 1}, [3]uint64{first.Floor, second.Floor, third.Floor})
	s.succeed(id, first)
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.advanceToDeadline()
	id = s.connect("one")
	again := s.takeRequest(id, wire.MethodPropose)
	require.Equal(t, second.Body, again.Body)
	require.Equal(t, [3]uint64{77, 2, 2}, [3]uint64{again.Session, again.Sequence, again.Floor})
	require.EqualValues(t, 3, s.takeRequest(id, wire.MethodPropose).Sequence)
}

func TestProposalWaitsWhileTheSessionWindowIsFull(t *testing.T) {
	s := newCoreDriver(t, Options{OutstandingMax: 256})
	for i := range 300 {
		s.start(OpPropose, fmt.Sprint(i))
	}
	id := s.connectAndOpenSession("one")
	require.Equal(t, 256, len(s.sent[id]))
	all := s.sent[id]
	s.sent[id] = nil
	s.succeed(id, all[100])
	require.Empty(t, s.sent[id], "the floor is still waited for")
	s.succeed(id, all[0])
	require.Len(t, s.sent[id], 1)
	require.EqualValues(t, 257, s.sent[id][0].Sequence)
	require.EqualValues(t, 2, s.sent[id][0].Floor)
}

func TestAStalledSessionIsReplacedOnlyUntilItsOldestCallEnds(t *testing.T) {
	s := newCoreDriver(t, Options{OutstandingMax: 256})
	for i := range 2000 {
		s.start(OpPropose, fmt.Sprint(i))
	}
	id := s.connectAndOpenSession("one")
	takeAll := func() (all []wire.ClientRequest) {
		all, s.sent[id] = s.sent[id], nil
		return all
	}
	first := takeAll()
	for _, r := range first[1:] {
		s.succeed(id, r)
	}
	require.Empty(t, s.sent[id], "the last response may be on its way")
	s.advanceToDeadline()
	require.Less(t, s.now, time.Second)
	open := s.takeRequest(id, wire.MethodSessionOpen)
	s.respond(id, wire.AppendClientSession(nil, open.ID, wire.ClientSession{Session: wire.SessionIDMin, ExpiryNanos: int64(time.Hour)}))
	second := takeAll()
	require.Len(t, second, 256)

	s.succeed(id, first[0])
	require.Len(t, takeAll(), 256)
	for _, r := range second {
		s.succeed(id, r)
	}
	require.Empty(t, s.sent[id], "the first session has as many calls as the client may have")
}

func TestRepeatedRedirectsAreFollowedWithBackoff(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: []string{"one"}, Sessionless: true})
	s.start(OpPropose, "a")
	addresses := []string{"one", "two"}
	pauses := 0
	for i := range 8 {
		if len(s.dials) == i {
			require.Greater(t, s.core.Deadline(), s.now)
			s.advanceToDeadline()
			pauses++
		}
		id := s.connect(addresses[i%2])
		s.fail(id, s.takeRequest(id, wire.MethodPropose), &wire.NotLeaderError{Leader: raft.ServerID(10 + (i+1)%2), Address: addresses[(i+1)%2]})
		require.Contains(t, s.hangups, id)
	}
	require.Equal(t, 5, pauses, "two redirects are free")
	require.Empty(t, s.completed)
}

func TestConfiguredAddressOverridesTheAddressInARedirect(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: []string{"one"}, ByID: map[raft.ServerID]string{2: "front door"}, Sessionless: true, Seed: 1})
	for s.core.leaderRoute.target != "one" {
		s.core.targetNextServer(&s.core.leaderRoute, "")
	}
	s.start(OpPropose, "a")
	id := s.connect("one")
	s.fail(id, s.takeRequest(id, wire.MethodPropose), &wire.NotLeaderError{Leader: 2, Address: "peers only"})
	s.connect("front door")
}

// A replaced server may keep running. It has the same id as the current leader, and knows of no leader.
func TestClientLeavesAReplacedServerThatHasTheLeadersID(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: []string{"old", "other"}, Sessionless: true, Seed: 1})
	for s.core.leaderRoute.target != "old" {
		s.core.targetNextServer(&s.core.leaderRoute, "")
	}
	s.start(OpPropose, "a")
	old := s.connectTo("old", 1)
	s.fail(old, s.takeRequest(old, wire.MethodPropose), wire.ErrNoLeader)
	s.advanceToDeadline()
	other := s.connectTo("other", 2)
	s.fail(other, s.takeRequest(other, wire.MethodPropose), &wire.NotLeaderError{Leader: 1, Address: "new"})
	leader := s.connect("new")
	s.succeed(leader, s.takeRequest(leader, wire.MethodPropose))
	require.Len(t, s.completed, 1)
}

// Two servers redirect to each other, and one of them has the same id as the real leader.
func TestClientEscapesARedirectLoop(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: []string{"one", "two", "three"}, Sessionless: true, Seed: 1})
	s.start(OpPropose, "a")
	for range 40 {
		if s.core.leaderRoute.active == nil {
			s.advanceToDeadline()
		}
		switch to := s.dials[len(s.dials)-1].Address; to {
		case "one":
			id := s.connectTo(to, 1)
			s.fail(id, s.takeRequest(id, wire.MethodPropose), &wire.NotLeaderError{Leader: 2, Address: "two"})
		case "two", "three":
			id := s.connectTo(to, 2)
			if to == "three" {
				s.succeed(id, s.takeRequest(id, wire.MethodPropose))
				require.Len(t, s.completed, 1)
				return
			}
			s.fail(id, s.takeRequest(id, wire.MethodPropose), &wire.NotLeaderError{Leader: 1, Address: "one"})
		}
	}
	t.Fatal("the client never leaves the redirect loop")
}

func TestSilentServerIsPingedAndThenDisconnected(t *testing.T) {
	s := newCoreDriver(t, Options{SilenceMax: 3 * time.Second})
	s.start(OpPropose, "a")
	id := s.connectAndOpenSession("one")
	s.takeRequest(id, wire.MethodPropose)
	var pinged []time.Duration
	for begin := s.now; len(pinged) < 5; {
		s.advanceToDeadline()
		pinged = append(pinged, s.now-begin)
		require.Len(t, s.sent[id], 1)
		s.answerPings(id)
	}
	const ms = time.Millisecond
	require.Equal(t, []time.Duration{200 * ms, 600 * ms, 1100 * ms, 1600 * ms, 2100 * ms}, pinged)
	last := s.now
	for len(s.hangups) == 0 {
		s.advanceToDeadline()
	}
	require.Equal(t, []ConnID{id}, s.hangups[:1])
	require.Equal(t, 3*time.Second, s.now-last, "silent since the answer of the last ping")
	require.Empty(t, s.completed)
}

func TestIdleConnectionIsNotPinged(t *testing.T) {
	s := newCoreDriver(t, Options{Sessionless: true})
	s.start(OpPropose, "a")
	id := s.connect("one")
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	require.Equal(t, Never, s.core.Deadline())
}

func TestSessionExpiryFailsOnlyCommandsThatMayHaveRun(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.start(OpPropose, "lost")
	id := s.connectAndOpenSession("one")
	s.takeRequest(id, wire.MethodPropose)
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.start(OpPropose, "fresh")
	s.advanceToDeadline()
	id = s.connect("one")
	lost, fresh := s.takeRequest(id, wire.MethodPropose), s.takeRequest(id, wire.MethodPropose)
	s.fail(id, fresh, wire.ErrSessionExpired)
	s.fail(id, lost, wire.ErrSessionExpired)
	require.ErrorIs(t, s.completed["lost"].Err, wire.ErrUnknown)
	require.ErrorIs(t, s.completed["lost"].Err, wire.ErrSessionExpired)
	r := s.takeRequest(id, wire.MethodSessionOpen)
	s.respond(id, wire.AppendClientSession(nil, r.ID, wire.ClientSession{Session: 99}))
	again := s.takeRequest(id, wire.MethodPropose)
	require.Equal(t, [3]uint64{99, 1, 1}, [3]uint64{again.Session, again.Sequence, again.Floor})
	s.succeed(id, again)
	require.Equal(t, "did fresh", string(s.completed["fresh"].Result))
	require.Empty(t, s.sent[id])
}

func TestKeepAliveIsSentAfterAThirdOfTheSessionExpiry(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.start(OpPropose, "a")
	id := s.connectAndOpenSession("one")
	s.advanceTime(time.Second / 10)
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	s.advanceToDeadline()
	require.Equal(t, 20*time.Minute, s.now, "counted from when the last use was sent")
	keep := s.takeRequest(id, wire.MethodSessionKeep)
	require.EqualValues(t, 77, keep.Session)
	s.respond(id, wire.AppendClientTrue(nil, keep.ID))
	s.advanceToDeadline()
	require.Equal(t, 40*time.Minute, s.now)
	// If the connection is lost before the keep-alive is due, the client reconnects to send it.
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.advanceToDeadline()
	id = s.connect("one")
	s.fail(id, s.takeRequest(id, wire.MethodSessionKeep), wire.ErrSessionExpired)
	require.Equal(t, Never, s.core.Deadline())
	s.start(OpPropose, "b")
	s.takeRequest(id, wire.MethodSessionOpen)
}

func TestCommandNeverReachesAnotherCluster(t *testing.T) {
	s := newCoreDriver(t, Options{Cluster: raft.ClusterID{9}})
	s.start(OpPropose, "a")
	s.start(OpQuery, "q")
	id := s.connect("one") // the response to hello names a different cluster
	require.Empty(t, s.sent[id])
	for _, call := range []string{"a", "q"} {
		require.ErrorIs(t, s.completed[call].Err, wire.ErrCluster)
		require.NotErrorIs(t, s.completed[call].Err, wire.ErrUnknown)
	}
	require.Contains(t, s.hangups, id)
}

func TestCallFailsOnlyIfEveryServerIsTooOld(t *testing.T) {
	for name, upgraded := range map[string]bool{"all are old": false, "one is upgraded": true} {
		t.Run(name, func(t *testing.T) {
			s := newCoreDriver(t, Options{Addresses: []string{"one", "two"}, Sessionless: true})
			connectOld := func() {
				id := s.dials[len(s.dials)-1].Conn
				s.core.Connected(s.now, id)
				s.collectActions()
				hello := wire.ClientHello{Version: 1, Cluster: bytes.Repeat([]byte{1}, 16), Server: 1, CommandBytesMax: 1000}
				raw, err := wire.AppendClientValue(nil, s.takeRequest(id, wire.MethodHello).ID, hello)
				require.NoError(t, err)
				s.respond(id, raw)
				require.Empty(t, s.sent[id])
			}
			s.start(OpPropose, "a")
			connectOld()
			require.Empty(t, s.completed)
			s.advanceToDeadline()
			if upgraded {
				id, _ := s.connectLatest()
				s.succeed(id, s.takeRequest(id, wire.MethodPropose))
				require.Equal(t, "did a", string(s.completed["a"].Result))
				return
			}
			connectOld()
			require.ErrorIs(t, s.completed["a"].Err, wire.ErrVersion)
			require.NotErrorIs(t, s.completed["a"].Err, wire.ErrUnknown)
			require.ErrorContains(t, s.completed["a"].Err, "server 1 runs oarlock 0.2.0 or earlier; upgrade the servers")
		})
	}
}

func TestCallFailsIfNoServerHostsTheGroup(t *testing.T) {
	s := newCoreDriver(t, Options{Addresses: []string{"one", "two"}, Sessionless: true})
	s.start(OpPropose, "a")
	for range 2 {
		require.Empty(t, s.completed)
		id := s.connect(s.dials[len(s.dials)-1].Address)
		s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrNoGroup)
		if len(s.completed) == 0 {
			s.advanceToDeadline()
		}
	}
	require.ErrorIs(t, s.completed["a"].Err, wire.ErrNoGroup)
}

func TestBusyServerIsRetriedAfterABackoff(t *testing.T) {
	s := newCoreDriver(t, Options{BackoffMin: 100 * time.Millisecond})
	s.start(OpPropose, "a")
	id := s.connectAndOpenSession("one")
	for range 3 {
		r := s.takeRequest(id, wire.MethodPropose)
		require.EqualValues(t, 1, r.Sequence)
		s.fail(id, r, wire.ErrBusy)
		require.Empty(t, s.sent[id])
		before := s.now
		for len(s.sent[id]) == 0 {
			s.advanceToDeadline()
		}
		require.GreaterOrEqual(t, s.now-before, 50*time.Millisecond)
	}
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	require.NoError(t, s.completed["a"].Err)
	require.Len(t, s.dials, 1)
}

func TestLateResponseFromTheFormerLeaderCompletesTheCall(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.start(OpPropose, "a")
	s.start(OpPropose, "b")
	old := s.connectAndOpenSession("one")
	a, b := s.takeRequest(old, wire.MethodPropose), s.takeRequest(old, wire.MethodPropose)
	s.fail(old, b, &wire.NotLeaderError{Leader: 2, Address: "two"})
	id := s.connect("two")
	require.NotContains(t, s.hangups, old)
	require.Equal(t, "b", string(s.takeRequest(id, wire.MethodPropose).Body))
	require.Empty(t, s.sent[id], "the other one is still in flight")
	s.succeed(old, a)
	require.Equal(t, "did a", string(s.completed["a"].Result))
	require.Contains(t, s.hangups, old)
}

func TestRefusalAfterALostAttemptReturnsErrUnknown(t *testing.T) {
	refusals := []error{wire.ErrTooLarge, wire.ErrMalformed, wire.ErrSessionExpired}
	for _, refusal := range refusals {
		s := newCoreDriver(t, Options{})
		s.start(OpPropose, "a")
		id := s.connectAndOpenSession("one")
		s.takeRequest(id, wire.MethodPropose)
		s.core.Disconnected(s.now, id, errors.New("reset"))
		s.collectActions()
		s.advanceToDeadline()
		id = s.connect("one")
		s.fail(id, s.takeRequest(id, wire.MethodPropose), refusal)
		require.ErrorIs(t, s.completed["a"].Err, wire.ErrUnknown)
		require.ErrorIs(t, s.completed["a"].Err, refusal)
	}
}

func TestCancelReportsWhetherTheCommandMayHaveRun(t *testing.T) {
	s := newCoreDriver(t, Options{})
	queued := s.start(OpPropose, "queued")
	s.core.Cancel(s.now, queued, context.Canceled)
	s.collectActions()
	require.ErrorIs(t, s.completed["queued"].Err, wire.ErrNotSent)
	require.ErrorIs(t, s.completed["queued"].Err, context.Canceled)

	flying := s.start(OpPropose, "flying")
	refused := s.start(OpPropose, "refused")
	id := s.connectAndOpenSession("one")
	r := s.takeRequest(id, wire.MethodPropose)
	s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrBusy)
	for _, h := range []Handle{flying, refused, flying, queued} {
		s.core.Cancel(s.now, h, context.Canceled)
		s.collectActions()
	}
	require.ErrorIs(t, s.completed["flying"].Err, wire.ErrUnknown)
	require.ErrorIs(t, s.completed["refused"].Err, wire.ErrNotSent)
	require.ErrorIs(t, s.completed["refused"].Err, wire.ErrBusy)
	s.succeed(id, r) // a response after the cancellation is ignored
	require.Len(t, s.completed, 3)
}

func TestCancelledCallReportsWhyTheSessionDidNotOpen(t *testing.T) {
	s := newCoreDriver(t, Options{})
	h := s.start(OpPropose, "a")
	id := s.connect("one")
	s.fail(id, s.takeRequest(id, wire.MethodSessionOpen), fmt.Errorf("%w: servers 2 and 3 are missing", wire.ErrNotReady))
	s.advanceToDeadline()
	s.core.Disconnected(s.now, s.dials[len(s.dials)-1].Conn, errors.New("refused"))
	s.collectActions()
	s.core.Cancel(s.now, h, context.DeadlineExceeded)
	s.collectActions()
	require.ErrorIs(t, s.completed["a"].Err, wire.ErrNotSent)
	require.ErrorContains(t, s.completed["a"].Err, "servers 2 and 3 are missing")
	require.NotErrorIs(t, s.completed["a"].Err, wire.ErrNotReady) // that error belongs to the session_open request
}

// A server that is waiting to be added returns ErrNotReady. The ErrNoLeader from an actual member describes the real
// problem.
func TestCancelledCallReportsNoLeaderRatherThanNotReady(t *testing.T) {
	for _, op := range []Op{OpPropose, OpBarrier} {
		s := newCoreDriver(t, Options{Addresses: []string{"one", "two", "three"}})
		h := s.start(op, "a")
		request := map[Op]wire.Method{OpPropose: wire.MethodSessionOpen, OpBarrier: wire.MethodBarrier}[op]
		for _, err := range []error{wire.ErrNotReady, wire.ErrNoLeader, errors.New("refused"), wire.ErrNotReady} {
			at := s.dials[len(s.dials)-1]
			if wire.CodeOf(err) == wire.CodeNoLeader || wire.CodeOf(err) == wire.CodeNotReady {
				id := s.connect(at.Address)
				s.fail(id, s.takeRequest(id, request), err)
			} else {
				s.core.Disconnected(s.now, at.Conn, err)
				s.collectActions()
			}
			s.advanceToDeadline()
		}
		s.core.Cancel(s.now, h, context.DeadlineExceeded)
		s.collectActions()
		require.ErrorIs(t, s.completed["a"].Err, wire.ErrNotSent)
		require.ErrorContains(t, s.completed["a"].Err, wire.ErrNoLeader.Error())
		require.NotContains(t, s.completed["a"].Err.Error(), wire.ErrNotReady.Error())
	}
}

func TestTooLongCommandIsRefusedAndNotSent(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.core.Start(s.now, OpPropose, make([]byte, 1001), "long")
	s.collectActions()
	id := s.connectAndOpenSession("one")
	require.ErrorIs(t, s.completed["long"].Err, wire.ErrTooLarge)
	require.Empty(t, s.sent[id])
}

func TestProtocolViolationClosesTheConnection(t *testing.T) {
	s := newCoreDriver(t, Options{Sessionless: true})
	s.start(OpQuery, "q")
	id := s.connect("one")
	s.respond(id, wire.AppendClientTrue(nil, s.takeRequest(id, wire.MethodQuery).ID))
	require.Contains(t, s.hangups, id)
	s.advanceToDeadline()
	id = s.connect("one")
	s.respond(id, wire.AppendClientNotice(nil, wire.ErrMalformed))
	require.Contains(t, s.hangups, id)
	require.Empty(t, s.completed)
}

func TestCallsDoNotAllocateInSteadyState(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.start(OpPropose, "first")
	id := s.connectAndOpenSession("one")
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	body, tag := []byte("command"), any("tag")
	var spare, answer []byte
	request := s.core.findLink(id).callsByID.lastID
	require.Zero(t, testing.AllocsPerRun(1000, func() {
		s.core.Start(s.now, OpPropose, body, tag)
		s.core.Actions()
		spare = s.core.TakeOutput(id, spare)
		request++
		answer = wire.AppendClientIndexed(answer[:0], request, 0, body)
		r, err := wire.ParseClientResponse(answer)
		if err != nil {
			t.Fatal(err)
		}
		s.core.Received(s.now, id, &r)
		if len(s.core.Actions().Dones) != 1 {
			t.Fatal("not answered")
		}
	}))
}

// A command that may have been executed cannot be resent in a new session, which would not recognize it as a duplicate.
func TestSessionExpiryFailsCommandsThatAwaitAResend(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.start(OpPropose, "lost")
	id := s.connectAndOpenSession("one")
	s.takeRequest(id, wire.MethodPropose)
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.start(OpPropose, "fresh")
	s.advanceToDeadline()
	id = s.connect("one")
	lost, fresh := s.takeRequest(id, wire.MethodPropose), s.takeRequest(id, wire.MethodPropose)
	s.fail(id, lost, wire.ErrBusy)
	s.fail(id, fresh, wire.ErrSessionExpired)
	require.ErrorIs(t, s.completed["lost"].Err, wire.ErrUnknown)
	s.advanceToDeadline()
	r := s.takeRequest(id, wire.MethodSessionOpen)
	s.respond(id, wire.AppendClientSession(nil, r.ID, wire.ClientSession{Session: 99}))
	require.Equal(t, "fresh", string(s.takeRequest(id, wire.MethodPropose).Body))
	require.Empty(t, s.sent[id])
}

func TestRefusedSequenceNumberIsRetriedWhileTheFloorCanRise(t *testing.T) {
	s := newCoreDriver(t, Options{})
	id := s.proposeAndReconnect("a", "b")
	a, b := s.takeRequest(id, wire.MethodPropose), s.takeRequest(id, wire.MethodPropose)
	s.fail(id, b, wire.ErrSequence)
	s.succeed(id, a)
	s.advanceToDeadline()
	again := s.takeRequest(id, wire.MethodPropose)
	require.Equal(t, [2]uint64{2, 2}, [2]uint64{again.Sequence, again.Floor})
	s.succeed(id, again)
	require.NoError(t, s.completed["b"].Err)

	// A command that was certainly not executed gets a new sequence number, so that the floor can rise.
	s.start(OpPropose, "c")
	s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrSequence)
	s.advanceToDeadline()
	again = s.takeRequest(id, wire.MethodPropose)
	require.Equal(t, [2]uint64{4, 4}, [2]uint64{again.Sequence, again.Floor})
}

// proposeAndReconnect sends commands on a connection that then breaks. It returns the connection with their retries.
func (s *coreDriver) proposeAndReconnect(commands ...string) ConnID {
	for _, command := range commands {
		s.start(OpPropose, command)
	}
	id := s.connectAndOpenSession("one")
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.sent[id] = nil
	s.advanceToDeadline()
	return s.connect("one")
}

func TestLateRefusalOfAnAttemptWithALowerFloorKeepsItsNumber(t *testing.T) {
	s := newCoreDriver(t, Options{})
	id := s.proposeAndReconnect("a", "b", "c")
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrSequence)
	late := s.takeRequest(id, wire.MethodPropose)
	s.advanceToDeadline()
	s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrSequence) // b is at the floor now
	s.fail(id, late, wire.ErrSequence)
	s.advanceToDeadline()
	again := s.takeRequest(id, wire.MethodPropose)
	require.Equal(t, "c", string(again.Body))
	require.Equal(t, late.Sequence, again.Sequence)
}

func TestRefusalsThatBeginAtTheFloorReleaseTheirNumbersInOneRound(t *testing.T) {
	s := newCoreDriver(t, Options{})
	id := s.proposeAndReconnect("a", "b", "c", "d")
	s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrSequence)
	s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrSequence)
	s.succeed(id, s.takeRequest(id, wire.MethodPropose))
	// The result of c leaves the cache when the floor reaches d. The first attempt at d can be executed then.
	s.fail(id, s.takeRequest(id, wire.MethodPropose), wire.ErrSequence)
	s.advanceToDeadline()
	numbers := map[string]uint64{}
	for len(s.sent[id]) > 0 {
		r := s.takeRequest(id, wire.MethodPropose)
		numbers[string(r.Body)] = r.Sequence
	}
	require.Equal(t, map[string]uint64{"d": 4, "a": 5, "b": 6}, numbers)
}
