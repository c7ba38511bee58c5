package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

func TestStatusHasTheLatencyOfEachStage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		const there, commands = 7 * time.Millisecond, 20
		require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: there, DelayMax: there}))
		before := leader.server.Status().Latency
		for range commands {
			c.propose("a command")
		}
		after := leader.server.Status().Latency
		require.EqualValues(t, commands, after.Replication.Count-before.Replication.Count)
		require.Equal(t, commands*2*there, after.Replication.Sum-before.Replication.Sum, "there and back: disks take no time here")
		require.EqualValues(t, commands, after.Queue.Count-before.Queue.Count)
		require.EqualValues(t, commands, after.Apply.Count-before.Apply.Count)
		require.Equal(t, before.Queue.Sum+before.Apply.Sum, after.Queue.Sum+after.Apply.Sum, "nor do machines")
		require.Greater(t, after.Disk.Count, before.Disk.Count)
		for _, m := range c.others(leader) {
			l := m.server.Status().Latency
			require.NotZero(t, l.Disk.Count, "a follower saves")
			require.Zero(t, l.Queue.Count+l.Replication.Count+l.Apply.Count, "and the rest is the leader's")
		}
	})
}

func TestStatusCountsElectionsAndEvents(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		old := c.leader()
		require.NotZero(t, old.server.Status().Elections)
		require.NotZero(t, old.server.Status().Events[server.EventRole])
		var st server.Status
		for taken := range 100 { // Status races with the rest of the turn that answered TakeSnapshot
			c.propose("a command")
			require.NoError(t, old.server.TakeSnapshot(t.Context(), group))
			st = old.server.Status()
			require.EqualValues(t, taken+1, st.Events[server.EventSnapshot])
		}
		require.NotZero(t, st.Groups[0].SnapshotBytes)
		require.NotContains(t, st.Events, server.EventTrace)
	})
}
