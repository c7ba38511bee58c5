package clientcore

import (
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// announceSpares adds the model's servers to a response to hello, if they keep spares.
func (m *model) announceSpares(hello wire.ClientHello) wire.ClientHello {
	for id := range uint64(m.faults.spareServers) {
		hello.Members = append(hello.Members, wire.ClientAddress{ID: id + 1, Address: fmt.Sprint("s", id+1)})
		hello.SpareServers = append(hello.SpareServers, id+1)
	}
	return hello
}

func modelWithSpares(t *testing.T) *model {
	m := newModel(1, modelFaults{spareServers: 3, sessionless: true})
	m.start(OpPropose, 1)
	m.run(40 * time.Second)
	require.Len(t, m.core.links, 3)
	return m
}

func TestSpareThatHasDiedUnnoticedLeavesNoOutcomeUnknown(t *testing.T) {
	m := modelWithSpares(t)
	m.conns[m.core.spareTo("s2").id].open = false
	m.leader = 2
	k := m.start(OpPropose, 1)
	m.run(m.now + time.Second)
	m.check(t)
	require.NoError(t, k.err)
}

func TestIdleClientTakesASpareInsteadOfDialingARestartedLeader(t *testing.T) {
	m := modelWithSpares(t)
	m.core.Disconnected(m.now, m.core.leaderRoute.active.id, io.EOF)
	require.Nil(t, m.core.leaderRoute.active, "the clients of a crowd must not all ask at once")
	m.run(m.now + refreshIntervalMin)
	require.True(t, m.core.leaderRoute.active.reused)
}

func TestClientLeavesAFullServerAloneForAMinute(t *testing.T) {
	m := modelWithSpares(t)
	m.respond(m.conns[m.core.spareTo("s2").id], wire.AppendClientNotice(nil, wire.ErrBusy))
	m.run(m.now + time.Minute)
	require.Nil(t, m.core.spareTo("s2"))
	m.run(m.now + 2*time.Minute)
	require.NotNil(t, m.core.spareTo("s2"))
}

func TestSparesFollowTheAnnouncement(t *testing.T) {
	m := modelWithSpares(t)
	for _, servers := range []int{2, 0, 3} {
		m.faults.spareServers = servers
		m.run(m.now + time.Minute)
		require.Len(t, m.core.links, max(1, servers))
	}
}

// Only a new connection reaches the process that now has an address. The old processes may refuse slowly, and still answer
// stale queries.
func TestClientDialsAgainIfItsConnectionsLeadToReplacedServers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(rapid.Uint64().Draw(t, "seed"), modelFaults{
			spareServers: 3,
			readAny:      rapid.Bool().Draw(t, "read any"),
			sessionless:  rapid.Bool().Draw(t, "sessionless"),
			leaderWait:   rapid.SampledFrom([]time.Duration{0, 100 * time.Millisecond, 1200 * time.Millisecond}).Draw(t, "wait"),
		})
		m.start(OpPropose, 1)
		m.run(40 * time.Second)
		for _, conn := range m.conns {
			conn.replaced = true
		}
		k := m.start(rapid.SampledFrom([]Op{OpPropose, OpQuery}).Draw(t, "op"), 1)
		polls := rapid.Bool().Draw(t, "polls")
		for end := m.now + 3*redialInterval; m.now < end; {
			if polls {
				m.start(OpQuery, 1, raft.Consistency{Level: raft.Stale})
			}
			m.run(m.now + 500*time.Millisecond)
		}
		require.Equal(t, 1, k.completions)
		require.NoError(t, k.err)
	})
}
