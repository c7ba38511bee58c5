package pebblefence

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/store/storedir"
)

// unreadableTables counts the attempts to read a table. It blocks a busy loop, so that virtual time still passes.
type unreadableTables struct {
	vfs.FS
	instead  string // the file that is opened in the place of each table
	attempts atomic.Int64
}

func (u *unreadableTables) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	if strings.HasSuffix(name, ".sst") {
		name = u.instead
		if u.attempts.Add(1) > 1000 {
			time.Sleep(time.Second)
		}
	}
	return u.FS.Open(name, options...)
}

// Pebble reads the statistics of every table after Open, and repeats that until it succeeds.
func TestUnreadableTableCausesNoBusyLoop(t *testing.T) {
	for _, instead := range []string{"missing", "damaged"} {
		bubble.Test(t, func(t *testing.T) {
			open := func(disk vfs.FS) (*Fence, *pebble.DB) {
				fence := New(storedir.Kind{}, slog.New(slog.DiscardHandler))
				options := &pebble.Options{FS: fence.Guard(disk)}
				fence.Attach(options)
				db, err := Open("db", options)
				require.NoError(t, err)
				return fence, db
			}
			disk := &unreadableTables{FS: vfs.NewMem(), instead: instead}
			require.NoError(t, storedir.WriteFile(disk, "", "damaged", []byte("not a table")))
			fence, db := open(disk.FS)
			require.NoError(t, db.Set([]byte("key"), nil, pebble.Sync))
			require.NoError(t, db.Flush())
			require.NoError(t, fence.Close(db))

			fence, db = open(disk)
			time.Sleep(10 * retryPause)
			attempts := disk.attempts.Load()
			require.NoError(t, fence.Close(db))
			require.True(t, fence.Failed(), instead)
			require.InDelta(t, 10, attempts, 5, instead)
		})
	}
}
