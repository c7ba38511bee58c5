package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// If two snapshots are installed before the initial restore has begun, compaction must not remove the file that the
// restore needs (sim seed 3300, with slow restores).
func TestNoCompactionRunsBeforeTheInitialRestore(t *testing.T) {
	r := newTestReplica(t)
	compacts := func() (count int) {
		for _, j := range r.work.Jobs {
			if _, ok := j.(*compactJob); ok {
				count++
			}
		}
		return count
	}
	r.finishSnapshot(time.Hour, raft.SnapshotMeta{Group: 1, Index: 24})
	require.Zero(t, compacts())
	r.restored = true
	r.finishSnapshot(time.Hour, raft.SnapshotMeta{Group: 1, Index: 26})
	require.Equal(t, 1, compacts())
}
