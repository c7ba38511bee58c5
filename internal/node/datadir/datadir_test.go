package datadir

import (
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
