package server_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRestartsDoNotPostponeATimerForEver(t *testing.T) {
	for _, run := range []time.Duration{100 * time.Millisecond, 3 * time.Second, time.Minute} {
		t.Run(run.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 1).start()
				m := c.members[0]
				c.propose(fmt.Sprintf("due %d", 3*run))
				for runs := uint64(1); len(ledgerOf(m.machine).expiries()) == 0; runs++ {
					require.LessOrEqual(t, runs, uint64(7), "each process run keeps at least half of its time")
					time.Sleep(run)
					m.crash(runs)
					m.start()
					c.leader()
				}
			})
		})
	}
}

func TestOnlyATimerMakesAnIdleGroupWriteAndADistantOneCostsFewEntries(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		m := c.leader()
		_, err := m.server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		before := m.status().Next
		time.Sleep(10 * time.Minute)
		require.Equal(t, before, m.status().Next, "a session is not a timer")

		c.propose(fmt.Sprintf("due %d", 10*time.Minute))
		time.Sleep(10*time.Minute + time.Second)
		require.Len(t, ledgerOf(m.machine).expiries(), 1)
		after := m.status().Next
		require.Less(t, int(after-before), 60)
		time.Sleep(10 * time.Minute)
		require.Equal(t, after, m.status().Next, "the timer has fired")
	})
}
