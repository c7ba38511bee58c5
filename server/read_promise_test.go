package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func TestPromiseOutlastsRestartsWithOtherSettings(t *testing.T) {
	const promise = 5 * time.Second
	for name, drift := range map[string]uint32{"a shorter timeout": 200, "no leases": 0} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, func(c *cluster) {
					c.options = func(o *server.Options) { o.Group.ClockDriftPPM, o.Group.ElectionTimeoutMin = 200, promise }
				}).start()
				old := c.leader()
				time.Sleep(promise)
				c.isolate(old)
				c.options = func(o *server.Options) { o.Group.ClockDriftPPM = drift }
				followers := c.others(old)
				electsAfterRestart := func() bool {
					for _, m := range followers {
						m.crash(1)
						m.start()
					}
					time.Sleep(promise / 2)
					return followers[0].status().Role == raft.RoleLeader || followers[1].status().Role == raft.RoleLeader
				}
				require.False(t, electsAfterRestart())
				require.False(t, electsAfterRestart(), "the first restart has not lowered the record too early")
				time.Sleep(promise)
				require.True(t, electsAfterRestart(), "the record follows the settings in the end")
			})
		})
	}
}
