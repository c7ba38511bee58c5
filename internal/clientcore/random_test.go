package clientcore

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// runWithFaults runs random calls against the model while it injects faults. It then stops the faults and lets all
// calls complete.
func runWithFaults(seed uint64, f modelFaults, calls int) *model {
	m := newModel(seed, f)
	m.startCalls(calls)
	m.finishCalls()
	return m
}

func (m *model) startCalls(calls int) {
	for range calls {
		if m.chance(0.2) {
			m.start(OpQuery, m.random.IntN(60), m.drawConsistency())
		} else {
			m.start(OpPropose, m.random.IntN(60))
		}
		m.injectFaults()
		if m.chance(0.3) {
			m.run(m.now + time.Duration(m.random.Int64N(int64(20*time.Millisecond))))
		}
	}
}

func (m *model) finishCalls() {
	f := m.faults
	// A lagging follower does not recover.
	m.faults = modelFaults{laggingAnswersBusy: f.laggingAnswersBusy, responseBytesMax: f.responseBytesMax, finalized: f.finalized}
	m.faults.spareServers, m.faults.smallServer = f.spareServers, f.smallServer
	m.leader = 1 + m.random.IntN(m.servers)
	m.run(m.now + 5*time.Second) // wait until no server is frozen, because a frozen server could lose the next entry
	m.start(OpPropose, 1)        // the last query may be waiting for this entry
	m.run(m.now + time.Minute)
}

// close closes the client while calls are pending. The servers still execute what they have received.
func (m *model) close() {
	m.core.Close(m.now)
	m.performActions()
	m.run(m.now + time.Minute)
}

// check compares each call's reported outcome with what the model executed.
func (m *model) check(t require.TestingT) {
	for _, k := range m.calls {
		require.Equal(t, 1, k.completions, "%s: every call ends exactly once", k.command)
		n := m.executed[k.command]
		require.LessOrEqual(t, n, 1, "%s was executed more than once", k.command)
		switch {
		case errors.Is(k.err, wire.ErrResultTooLarge):
			require.ErrorContains(t, k.err, fmt.Sprintf("at most %d; raise its ResponseBytesMax", m.faults.responseBytesMax))
			if k.op == OpPropose {
				require.Equal(t, 1, n, "%s: a result without an execution", k.command)
				require.Greater(t, len(m.results[k.command])+15, m.faults.responseBytesMax)
			}
		case m.faults.responseBytesMax > 0 && len(k.result) > m.faults.responseBytesMax:
			require.Fail(t, "the limit was not enforced", k.command)
		case k.op != OpPropose && k.err == nil:
			require.Equal(t, fmt.Sprintf("answer to %s at %d", k.command, k.resultIndex), k.result)
			m.checkRead(t, k)
		case k.op != OpPropose:
			mayFail := m.core.closed && errors.Is(k.err, wire.ErrClosed) || m.faults.smallServer > 0 && errors.Is(k.err, wire.ErrTooLarge)
			require.True(t, mayFail || errors.Is(k.err, wire.ErrNotSent), "%s: %v", k.command, k.err)
		case k.err == nil:
			require.Equal(t, 1, n, "%s: a result without an execution", k.command)
			require.Equal(t, m.results[k.command], k.result)
			require.True(t, k.index == 0 || k.index == m.indexes[k.command], "%s is reported at %d", k.command, k.index)
		case wire.ClassOf(k.err) != wire.ClassUnknown:
			require.Zero(t, n, "%s was answered %v and executed", k.command, k.err)
			require.True(t, errors.Is(k.err, wire.ErrNotSent) || !errors.Is(k.err, wire.ErrSequence), "%s: %v", k.command, k.err)
		}
	}
	require.Less(t, m.maxSequenceSpread, wire.SequenceWindow)
	require.Zero(t, m.core.readRoute.queued.length+m.core.queuedProposals.length+m.core.leaderRoute.queued.length+m.core.resendCount+m.core.proposalBytes+m.core.proposalsOutsideWindow)
	for _, s := range m.core.sessions {
		m.core.Recall(s.loan)
		require.True(t, s.isEmpty())
		require.Zero(t, s.pending)
	}
	require.False(t, m.lostSeen)
	require.LessOrEqual(t, m.mostSessions, sessionsMax+stalledSessionsMax)
}

func drawFaults(t *rapid.T) modelFaults {
	p := func(name string, most float64) float64 {
		if rapid.Bool().Draw(t, name) {
			return most
		}
		return 0
	}
	return modelFaults{
		connectionLoss: p("cut", 0.02), leaderChange: p("move", 0.05), busy: p("busy", 0.05), sessionExpiry: p("expire", 0.01),
		responseLoss: p("swallow", 0.02), lateExecution: p("ghost", 0.05), cancel: p("cancel", 0.2),
		sessionless: rapid.Bool().Draw(t, "sessionless"), outstandingBytesMax: int(p("few bytes", 400)),
		window: uint64(p("small window", 10)), resultBytesMax: int(p("few results", 500)),
		freeze:  p("freeze", 0.02),
		readAny: rapid.Bool().Draw(t, "read any"), staysBehind: p("behind", 0.3),
		followerLag: p("sicken", 0.02), laggingAnswersBusy: rapid.Bool().Draw(t, "sick says busy"), responseBytesMax: int(p("small responses", 60)),
		finalized: rapid.Bool().Draw(t, "finalized"), localServer: rapid.IntRange(0, 3).Draw(t, "local server"),
		blocking: rapid.SampledFrom([]float64{0, 0.5, 1}).Draw(t, "blocking"), spareServers: int(p("spares", 3)),
		outstandingMax: rapid.SampledFrom([]int{0, 0, 1, 3, 20}).Draw(t, "outstanding"), diskFull: p("disk full", 0.05),
		smallServer: int(p("small server", 2)),
	}
}

func TestReportedOutcomesMatchTheModelUnderRandomFaults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(rapid.Uint64().Draw(t, "seed"), drawFaults(t))
		m.startCalls(rapid.IntRange(1, 600).Draw(t, "calls"))
		if rapid.IntRange(0, 3).Draw(t, "end") == 3 {
			m.close()
			m.check(t)
			return
		}
		m.finishCalls()
		m.check(t)
		require.LessOrEqual(t, len(m.core.sessions), 1, "unused sessions are closed")
	})
}

func TestWithoutFaultsEveryCallSucceeds(t *testing.T) {
	for seed := range uint64(20) {
		m := runWithFaults(seed, modelFaults{}, 700)
		m.check(t)
		for _, k := range m.calls {
			require.NoError(t, k.err)
		}
	}
}

// In a session, a caller that waits long enough always learns the outcome, unless the session expires.
func TestSessionCallsSucceedDespiteLostResponsesAndLeaderChanges(t *testing.T) {
	slowtest.Mark(t)
	for seed := range uint64(40) {
		f := modelFaults{connectionLoss: 0.05, leaderChange: 0.1, busy: 0.05, responseLoss: 0.05, lateExecution: 0.1}
		f.window, f.finalized, f.localServer, f.blocking = 4*(seed%2), true, int(seed%4), 0.9
		m := runWithFaults(seed, f, 400)
		m.check(t)
		for _, k := range m.calls {
			require.NoError(t, k.err)
		}
	}
}

// Each burst is several times as large as the cache, so most retries are refused at first. Some of their earlier attempts
// are executed late.
func TestFullResultCacheLeavesNoOutcomeUnknown(t *testing.T) {
	slowtest.Mark(t)
	for seed := range uint64(24) {
		m := newModel(seed, modelFaults{
			resultBytesMax: 200 << (seed % 3), lateExecution: 0.1 * float64(seed%2),
			window: 32, finalized: true, localServer: int(seed / 12), blocking: 0.9,
		})
		for range 8 {
			for range 60 {
				m.start(OpPropose, m.random.IntN(20))
			}
			m.run(m.now + 10*m.randomDelay())
			for id := range m.core.lastConnID {
				m.breakConnection(m.conns[id+1])
			}
			m.run(m.now + 30*m.randomDelay())
		}
		m.faults = modelFaults{finalized: true}
		m.run(m.now + time.Minute)
		m.check(t)
		for _, k := range m.calls {
			require.NoError(t, k.err, "seed %d: %s", seed, k.command)
		}
	}
}

func TestClientOpensFurtherSessionsOnlyInAFinalizedGroup(t *testing.T) {
	slowtest.Mark(t)
	for _, c := range []struct {
		finalized       bool
		calls, sessions int
	}{{true, 8, 1}, {true, 5000, sessionsMax}, {false, 1000, 1}} {
		m := newModel(1, modelFaults{finalized: c.finalized, localServer: 1})
		// Each round trip opens one session. The callers keep their number of calls pending, as blocked goroutines do.
		for range 80 {
			pending := 0
			for _, k := range m.calls {
				pending += 1 - k.completions
			}
			for range c.calls - pending {
				m.start(OpPropose, 1)
			}
			m.run(m.now + 2*time.Millisecond)
		}
		m.run(m.now + time.Minute)
		m.check(t)
		require.Equal(t, c.sessions, m.mostSessions, "%+v", c)
		require.Len(t, m.sessions, 1, "the servers keep no session that the client has stopped using")
		require.Equal(t, len(m.calls), m.handovers)
	}
}

func TestLoansKeepEveryOutcomeUnderRareFaults(t *testing.T) {
	slowtest.Mark(t)
	successes, recalls := 0, 0
	first := testcluster.Seed(t)
	for seed := first; seed < first+60; seed++ {
		m := runWithFaults(seed, modelFaults{
			connectionLoss: 0.002, leaderChange: 0.004, busy: 0.004, sessionExpiry: 0.002, responseLoss: 0.002, lateExecution: 0.01, cancel: 0.05,
			window: 8 * (seed % 2), finalized: seed%3 > 0, resultBytesMax: 2000 * int(seed%5/4), localServer: 1, blocking: 1 - 0.02*float64(seed%4/3),
		}, 600)
		m.check(t)
		successes, recalls = successes+m.loanSuccesses, recalls+m.loanRecalls
	}
	require.Greater(t, successes, 2000)
	require.Greater(t, recalls, 200)
}

func TestSameSeedMakesTheSameRun(t *testing.T) {
	f := modelFaults{connectionLoss: 0.02, leaderChange: 0.05, busy: 0.02, sessionExpiry: 0.01, responseLoss: 0.02, lateExecution: 0.05, cancel: 0.1, readAny: true, staysBehind: 0.1}
	for seed := range uint64(5) {
		first, second := runWithFaults(seed, f, 300), runWithFaults(seed, f, 300)
		require.Equal(t, first.trace.String(), second.trace.String())
		require.NotEqual(t, first.trace.String(), runWithFaults(seed+100, f, 300).trace.String())
	}
}

// The other model tests would prove nothing if the injected faults never had an effect.
func TestModelTriggersEachKindOfFault(t *testing.T) {
	unknowns, expired, notSent, overtook, sickRefusals, tooLarge := 0, 0, 0, 0, 0, 0
	for seed := range uint64(30) {
		f := modelFaults{connectionLoss: 0.03, sessionExpiry: 0.03, responseLoss: 0.05, lateExecution: 0.05, cancel: 0.3, leaderChange: 0.1, freeze: 0.02}
		f.followerLag, f.laggingAnswersBusy, f.responseBytesMax = 0.02, seed%2 == 0, 60
		m := runWithFaults(seed, f, 200)
		overtook += m.frozenHangups
		sickRefusals += m.laggingRefusals
		for _, k := range m.calls {
			if errors.Is(k.err, wire.ErrResultTooLarge) {
				tooLarge++
			}
			if errors.Is(k.err, wire.ErrUnknown) {
				unknowns++
			}
			if errors.Is(k.err, wire.ErrSessionExpired) {
				expired++
			}
			if errors.Is(k.err, wire.ErrNotSent) {
				notSent++
			}
		}
	}
	require.Positive(t, unknowns)
	require.Positive(t, expired)
	require.Positive(t, notSent)
	require.Positive(t, overtook)
	require.Positive(t, sickRefusals)
	require.Positive(t, tooLarge)
}

// The model elects a new leader within 0.6 s. The client must find it soon afterwards, whichever calls are pending and
// whichever server it tries first.
func TestFailoverFromASilentLeaderTakesLessThanASecond(t *testing.T) {
	slowtest.Mark(t)
	for seed := range uint64(30) {
		m := newModel(seed, modelFaults{readAny: seed%3 == 0, spareServers: 3 * int(seed%2)})
		for range 6 {
			m.freeze(m.leader, 4*time.Second)
			for end := m.now + 5*time.Second; m.now < end; {
				m.start(OpPropose, m.random.IntN(60))
				m.start(OpQuery, m.random.IntN(60))
				m.run(m.now + time.Duration(m.random.Int64N(int64(100*time.Millisecond))))
			}
		}
		m.run(m.now + 10*time.Second)
		m.check(t)
		for _, k := range m.calls {
			require.NoError(t, k.err)
			require.Less(t, k.ended-k.began, time.Second, "seed %d: %s began at %v", seed, k.command, k.began)
		}
	}
}

// The follower never recovers. In some runs it was the leader a moment before, so the client is connected to it.
func TestCallsSucceedQuicklyDespiteALaggingFollower(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(rapid.Uint64().Draw(t, "seed"), modelFaults{
			laggingAnswersBusy: rapid.Bool().Draw(t, "sick says busy"), readAny: rapid.Bool().Draw(t, "read any"),
			sessionless: rapid.Bool().Draw(t, "sessionless"), spareServers: 3 * rapid.IntRange(0, 1).Draw(t, "spares"),
		})
		ops := rapid.SampledFrom([][]Op{{OpPropose}, {OpQuery}, {OpPropose, OpQuery}}).Draw(t, "operations")
		level := rapid.SampledFrom([]raft.Consistency{{}, {Level: raft.Stale}, {Level: raft.Lease}}).Draw(t, "level")
		for range 4 {
			// The lagging server is the one that the client uses or is about to use.
			r := m.core.routes()[m.random.IntN(len(m.core.routes()))]
			address := r.target
			if r.active != nil {
				address = r.active.address
			}
			m.laggingServer = int(address[1] - '0')
			m.leader = 1 + (m.laggingServer+m.random.IntN(2))%m.servers
			for range 10 {
				if op := ops[m.random.IntN(len(ops))]; op == OpQuery {
					m.start(op, 5, level)
				} else {
					m.start(op, 5)
				}
				m.run(m.now + time.Duration(m.random.Int64N(int64(100*time.Millisecond))))
			}
			m.run(m.now + 3*time.Second)
		}
		m.check(t)
		for _, k := range m.calls {
			require.NoError(t, k.err)
			require.Less(t, k.ended-k.began, 2*time.Second, k.command)
		}
	})
}

// Another server takes over only if it confirms that it leads, so an overloaded leader keeps its connection.
func TestClientStaysConnectedToABusyLeader(t *testing.T) {
	for seed := range uint64(20) {
		m := newModel(seed, modelFaults{sessionless: true})
		m.start(OpPropose, 1)
		m.run(time.Second)
		leader := m.core.leaderRoute.active
		m.faults.busy = 1
		k := m.start(OpPropose, 1)
		m.run(10 * time.Second)
		require.Same(t, leader, m.core.leaderRoute.active)
		require.LessOrEqual(t, len(m.conns), 5)
		m.faults.busy = 0
		m.run(11 * time.Second)
		m.check(t)
		require.NoError(t, k.err)
		require.Len(t, m.core.links, 1)
	}
}
