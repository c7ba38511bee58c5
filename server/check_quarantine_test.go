package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// forHashedLedgers runs a test on three servers, of which one follower is quarantined. The backup is from before that.
func forHashedLedgers(t *testing.T, test func(t *testing.T, c *cluster, wrong *member, taken []byte), settings ...func(*cluster)) {
	for name, kind := range map[string]func(*cluster){"memory": withHashedLedgers, "durable": withHashedDurableLedgers} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, append(settings, kind)...).start()
				c.propose("kept")
				require.Eventually(t, c.allApplied, time.Second, 10*time.Millisecond)
				taken, wrong := c.leader().takeBackup(false), c.others(c.leader())[0]
				wrong.spoil()
				c.propose("later")
				time.Sleep(5 * time.Second)
				require.True(t, wrong.checks().Quarantined)
				test(t, c, wrong, taken)
			})
		})
	}
}

func TestRollbackEndsAQuarantine(t *testing.T) {
	forHashedLedgers(t, func(t *testing.T, c *cluster, wrong *member, taken []byte) {
		_, err := c.rollBack(taken, func() {})
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		require.False(t, wrong.checks().Quarantined)
		wrong.stop()
		wrong.start()
		answer, err := c.newClient().Query(t.Context(), nil)
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		own, err := wrong.server.Query(t.Context(), group, nil)
		require.NoError(t, err)
		require.Equal(t, string(answer), string(own))
		require.NotContains(t, string(own), "later")
	})
}

func TestReplacementAsksForAMissingVoterBeforeForce(t *testing.T) {
	forHashedLedgers(t, func(t *testing.T, c *cluster, wrong *member, _ []byte) {
		leader := c.leader()
		for _, m := range c.others(wrong) {
			if m != leader {
				m.stop()
			}
		}
		_, err := leader.server.Check(t.Context(), group, server.CheckNow)
		require.NoError(t, err)
		time.Sleep(time.Second)
		_, err = wrong.server.ReplaceState(t.Context(), group, false)
		require.ErrorIs(t, err, server.ErrRejected)
		require.ErrorContains(t, err, "start every voter, run `oarlock verify`")
	})
}

func TestStateOfAMinorityThatIsRightCanReplaceTheOthers(t *testing.T) {
	slowtest.Mark(t)
	test := func(t *testing.T, c *cluster, right *member, _ []byte) {
		require.NoError(t, right.server.ReleaseQuarantine(t.Context(), group))
		time.Sleep(time.Second)
		require.NoError(t, c.leader().server.TransferLeadership(t.Context(), group, right.id))
		for _, m := range c.others(right) {
			time.Sleep(5 * time.Second)
			require.Same(t, right, c.leader())
			_, err := m.server.ReplaceState(t.Context(), group, true)
			require.NoError(t, err)
			require.NotContains(t, string(m.readSavedState(0)), "spoiled", "the replaced state is kept")
		}
		result, err := c.leader().server.Check(t.Context(), group, server.CheckDismiss)
		require.NoError(t, err)
		require.True(t, result.Agrees(), "%+v", result)
		c.mustChange(addVoter(c.join(4, raft.StoreID{4}))) // The log alone would give it the discarded state.
		for _, m := range c.members {
			answer, err := m.server.Query(t.Context(), group, nil)
			require.NoError(t, err)
			require.Contains(t, string(answer), "spoiled")
		}
	}
	forHashedLedgers(t, test)
	t.Run("whole log", func(t *testing.T) {
		forHashedLedgers(t, test, func(c *cluster) { c.options = func(o *server.Options) { o.Group.SnapshotKeepBytes = 1 << 30 } })
	})
}
