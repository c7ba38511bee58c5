package server_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// hidingTill is a till with a second hash, which is no part of its build.
type hidingTill struct {
	*till
	hidden uint64
}

func (m hidingTill) HiddenHashes() wire.HiddenHashes {
	return wire.HiddenHashes{"drawer": {m.hidden, m.hidden}}
}

// startHiding returns n tills, and a function that restarts one with a release and its hidden data.
func startHiding(t *testing.T, n int) (c *tills, restart func(id raft.ServerID, release int, hidden uint64) *member) {
	c, data := startTills(t, n, wire.LevelMax, longLog), map[raft.ServerID]uint64{}
	c.machine = func(m *member) statemachine.StateMachine {
		return hidingTill{&till{tillProgram: c.programs[m.id]}, data[m.id]}
	}
	restart = func(id raft.ServerID, release int, hidden uint64) *member {
		data[id] = hidden
		c.restart(c.members[id-1], byKill, tillProgram{release: release})
		return c.members[id-1]
	}
	return c, restart
}

func TestSecondHashesAreComparedOnlyWithinOneBuild(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, restart := startHiding(t, 3)
		for release := range 3 { // Before the first, the servers have no second hash.
			for _, m := range c.members {
				c.sell(1)
				restart(m.id, release, uint64(release))
				require.Empty(t, m.problems())
				require.True(t, c.check(server.CheckNow).Agrees())
			}
		}
	})
}

func TestDifferentSecondHashIsListedAndQuarantinesNobody(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, restart := startHiding(t, 3)
		c.sell(1)
		for id, hidden := range []uint64{7, 7, 8} {
			restart(raft.ServerID(id+1), 1, hidden)
		}
		result := c.check(server.CheckNow)
		require.Len(t, result.Differences, 1)
		require.Equal(t, server.DifferenceHidden, result.Differences[0].Kind)
		require.Equal(t, []raft.ServerID{3}, result.Differences[0].Servers)
		require.Len(t, c.check(server.CheckDismiss).Differences, 1, "the replicas still differ")
		for _, m := range c.members {
			require.Contains(t, m.problems(), "the data behind the pointers in drawer differs between server 3 and the others")
			c.requireAllSales(m)
		}

		restart(3, 2, 7)
		require.Len(t, c.check(server.CheckNow).Differences, 1, "another build proves nothing")
		restart(1, 2, 7)
		restart(2, 2, 7)
		require.True(t, c.check(server.CheckNow).Agrees())

		restart(3, 3, 8)
		restart(2, 3, 7)
		require.Len(t, c.check(server.CheckNow).Differences, 1)
		restart(3, 4, 8)
		require.True(t, c.check(server.CheckDismiss).Agrees(), "no check could end this difference")
		for _, m := range c.members {
			require.Empty(t, m.problems())
		}
	})
}

func TestReplayComparesTheSecondHashOfTheSameBuild(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, restart := startHiding(t, 1)
		restart(1, 1, 7)
		c.sell(1)
		c.check(server.CheckNow)
		require.Empty(t, restart(1, 1, 7).problems())
		m := restart(1, 1, 8)
		require.Contains(t, m.problems(), "after a restart, the same program has other data behind the pointers in drawer")
		require.Empty(t, m.checks().ReplayDiffers)
		c.sell(1)
		c.check(server.CheckDismiss)
		require.Empty(t, m.problems())
		require.Empty(t, restart(1, 1, 8).problems())
	})
}
