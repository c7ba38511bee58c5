package datadir

import (
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// A concurrent reader sees the states that a killed process would leave behind.
func TestMarkerFileIsNeverSeenHalfWritten(t *testing.T) {
	d, written := Dir(t.TempDir()), make(chan struct{})
	var reader sync.WaitGroup
	reader.Go(func() {
		for {
			if _, _, _, err := d.PendingRepair(); err != nil {
				t.Error(err)
				return
			}
			select {
			case <-written:
				return
			default:
			}
		}
	})
	defer reader.Wait()
	defer close(written)
	for i := range byte(20) {
		require.NoError(t, d.BeginRepair(raft.StoreID{1}, raft.StoreID{2, i}))
	}
}

func TestRecordingAGroupAgainWritesTheMarkerThatFailed(t *testing.T) {
	d := Dir(t.TempDir())
	obstacle := d.Path(GroupsName + ".tmp")
	require.NoError(t, os.MkdirAll(filepath.Join(obstacle, "content"), 0o700))
	require.Error(t, d.RecordGroups(2))

	require.NoError(t, os.RemoveAll(obstacle))
	require.NoError(t, d.RecordGroups(2))
	marker, err := os.ReadFile(d.Path(GroupsName))
	require.NoError(t, err)
	require.Empty(t, marker, "a full disk would refuse the content")
}
