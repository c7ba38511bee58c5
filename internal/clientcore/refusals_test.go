package clientcore

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/internal/wire"
)

// modelWithOneHost returns a model in which only the leader hosts the group. Its client is new, or has all its spares.
func modelWithOneHost(t *rapid.T, sessionless bool) *model {
	m := newModel(rapid.Uint64().Draw(t, "seed"), modelFaults{
		spareServers: rapid.IntRange(0, 3).Draw(t, "spares"),
		readAny:      rapid.Bool().Draw(t, "read any"),
		sessionless:  sessionless,
	})
	if rapid.Bool().Draw(t, "has worked before") {
		m.start(OpPropose, 1)
		m.run(40 * time.Second)
	}
	m.faults.onlyLeaderHosts = true
	for server := 1; server <= m.servers; server++ {
		m.dialTime[server] = rapid.SampledFrom([]time.Duration{0, 300 * time.Millisecond, 2 * time.Second}).Draw(t, "dial time")
	}
	return m
}

func TestClientFindsTheOnlyServerThatHostsItsGroup(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := modelWithOneHost(t, rapid.Bool().Draw(t, "sessionless"))
		for range 3 {
			m.leader = rapid.IntRange(1, m.servers).Draw(t, "host")
			k := m.start(rapid.SampledFrom([]Op{OpPropose, OpQuery}).Draw(t, "op"), 1)
			m.run(m.now + 5*time.Second)
			require.NoError(t, k.err)
			m.check(t)
		}
	})
}

func TestMissingGroupIsReportedAlsoIfAServerNeverAnswers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := modelWithOneHost(t, true) // A call that is always in flight behind a refused keep-alive ends only at its deadline.
		m.leader = 0
		silent := rapid.IntRange(0, m.servers).Draw(t, "silent server")
		m.frozenUntil[silent] = time.Hour
		if rapid.Bool().Draw(t, "accepts no connection") {
			m.dialTime[silent] = time.Hour
		}
		k := m.start(OpQuery, 1)
		m.run(m.now + 20*time.Second)
		require.ErrorIs(t, k.err, wire.ErrNoGroup)
	})
}

func TestMissingGroupIsReportedAtADeadlineBeforeTheEndOfAHungDial(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(rapid.Uint64().Draw(t, "seed"), modelFaults{sessionless: rapid.Bool().Draw(t, "sessionless"), onlyLeaderHosts: true})
		m.leader = 0
		m.dialTime[rapid.IntRange(1, m.servers).Draw(t, "hung server")] = time.Hour
		k := m.start(rapid.SampledFrom([]Op{OpPropose, OpQuery}).Draw(t, "op"), 1)
		m.scheduleAfter(time.Duration(rapid.IntRange(1500, 2900).Draw(t, "deadline"))*time.Millisecond, func() {
			m.core.Cancel(m.now, k.handle, context.DeadlineExceeded)
			m.performActions()
		})
		m.run(m.now + 3*time.Second)
		require.ErrorIs(t, k.err, wire.ErrNoGroup)
		require.NotErrorIs(t, k.err, wire.ErrNotSent, "C and Python would report only that error")
	})
}

func TestDeadlineReportsNoMissingGroupOnceItsHostIsConnected(t *testing.T) {
	m := newModel(1, modelFaults{onlyLeaderHosts: true})
	m.leader = m.servers
	m.dialTime[m.leader] = 2 * time.Second
	k, r := m.start(OpPropose, 1), &m.core.leaderRoute
	for r.refusals.noGroup == nil || !m.core.usesUntriedServer(r) {
		require.Less(t, m.now, 10*time.Second, "the client has not reached the host after the refusals")
		m.scheduleAfter(50*time.Microsecond, func() {})
		m.run(m.now + 100*time.Microsecond)
	}
	m.core.Cancel(m.now, k.handle, context.DeadlineExceeded)
	m.performActions()
	require.ErrorIs(t, k.err, wire.ErrNotSent)
}
