package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A fetched snapshot must not use the log's reserve, just like a locally written one.
func TestFetchedSnapshotDoesNotUseTheLogReserve(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 3, withFakeDisks(disks)).start()
		c.propose("a")
		l := c.leader()
		f := c.others(l)[0]
		f.crash(0)
		time.Sleep(time.Minute)
		for _, s := range []string{"b", "c", "d"} {
			c.propose(s)
			require.NoError(t, l.server.TakeSnapshot(t.Context(), group))
			time.Sleep(time.Second)
		}
		disks[f.id].failSpend(persistentlog.ErrNoRoom)
		f.start()
		time.Sleep(10 * time.Second)
		require.Empty(t, f.snapshotIndexes())
		disks[f.id].failSpend(nil)
		c.awaitSameState()
		require.NotEmpty(t, f.snapshotIndexes())
	})
}
