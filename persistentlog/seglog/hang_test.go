package seglog

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
	"github.com/oarlock/oarlock/persistentlog/internal/storetest"
)

// The disk hangs while syncing a segment or the sync marker, either during a save or during Close itself.
func TestCloseTimesOutOnAHungDiskAndNamesTheCall(t *testing.T) {
	for _, c := range []struct {
		suffix string
		saves  bool
	}{{segmentSuffix, true}, {storedir.SyncMarkerName, true}, {storedir.SyncMarkerName, false}} {
		hanging, letGo := make(chan struct{}, 10), make(chan struct{})
		var hang, late atomic.Bool
		options := testOptions(errorfs.Wrap(newFormattedDisk(t), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if hang.Load() && op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, c.suffix) {
				hanging <- struct{}{}
				<-letGo
			}
			return nil
		})))
		begun := time.Now()
		options.Now = func() time.Time {
			if late.Load() {
				return begun.Add(time.Minute) // Advance the clock so that the sync marker is due for a sync.
			}
			return begun
		}
		options.CloseTimeout = 20 * time.Millisecond
		l, err := Open(storetest.Dir, options)
		require.NoError(t, err)
		w := storetest.NewWriter(1)
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 1)}))
		hang.Store(true)
		saved := make(chan error, 1)
		if c.saves {
			late.Store(true)
			go func() { saved <- l.Save([]persistentlog.Update{w.Update(1, 1)}) }()
			<-hanging
		}
		require.ErrorContains(t, l.Close(), c.suffix)
		close(letGo)
		if c.saves {
			require.NoError(t, <-saved)
		}
		// The blocked goroutines can now exit, and goleak checks that they do.
	}
}
