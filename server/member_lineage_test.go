package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCleanStopKeepsTheLatestMarks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("old")
		c.awaitSameState()
		time.Sleep(time.Minute)
		leader := c.leader()
		reverted, absent := c.others(leader)[0], c.others(leader)[1]
		c.propose("starts the pause between two writes of the record")
		time.Sleep(time.Second)
		image := reverted.log.CrashCopy(0)
		c.propose("new")
		time.Sleep(time.Second)
		absent.stop()
		c.propose("only on two servers")
		leader.crash(0)
		reverted.crash(0)
		reverted.log = image

		reverted.start()
		absent.start()
		time.Sleep(time.Minute)
		for _, m := range c.others(leader) {
			require.Zero(t, m.status().Leader)
			require.Contains(t, m.problems(), "runs on an old copy")
		}
		leader.start()
		require.Contains(t, c.awaitSameState(), "only on two servers")
		time.Sleep(time.Minute)
		for _, m := range c.members {
			require.Empty(t, m.problems())
		}
	})
}
