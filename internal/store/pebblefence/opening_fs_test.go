package pebblefence

import (
	"log/slog"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/store/storedir"
)

// failingListing fails one listing. Its tables take a while to open, so that Pebble's goroutines outlast the call of Open.
type failingListing struct {
	vfs.FS
	left int
}

func (f *failingListing) List(dir string) ([]string, error) {
	f.left--
	if f.left == 0 {
		return nil, syscall.EMFILE
	}
	return f.FS.List(dir)
}

func (f *failingListing) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	if strings.HasSuffix(name, ".sst") {
		time.Sleep(time.Second)
	}
	return f.FS.Open(name, options...)
}

func TestFailedListingEndsOnlyTheCallOfOpen(t *testing.T) {
	open := func(disk vfs.FS) (*pebble.DB, error) {
		fence := New(storedir.Kind{}, slog.New(slog.DiscardHandler))
		options := &pebble.Options{FS: fence.Guard(disk)}
		fence.Attach(options)
		return Open("db", options)
	}
	bubble.Test(t, func(t *testing.T) {
		disk := &failingListing{FS: vfs.NewMem()}
		for failing, key := 1, []byte("key"); disk.left <= 0; failing++ {
			db, err := open(disk.FS)
			require.NoError(t, err)
			old, err := db.NewIter(nil)
			require.NoError(t, err)
			require.True(t, failing == 1 || old.Last() && string(old.Key()) == string(key), "a failed Open has lost the newest key")
			require.NoError(t, old.Close())
			key = append(key, 0)
			require.NoError(t, db.DeleteRange([]byte("a"), key, pebble.Sync)) // Pebble reads a table with one for its statistics.
			require.NoError(t, db.Set(key, nil, pebble.Sync))
			require.NoError(t, db.Close())

			disk.left = failing
			db, err = open(disk)
			if disk.left > 0 {
				require.NoError(t, err)
				require.NoError(t, db.Close())
			} else {
				require.ErrorIs(t, err, syscall.EMFILE)
			}
			time.Sleep(time.Minute)
		}
	})
}
