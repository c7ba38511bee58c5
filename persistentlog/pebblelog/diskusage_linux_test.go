package pebblelog

import (
	"errors"
	"io/fs"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
)

// An idle store should use little disk space, including blocks that are allocated beyond the end of a file.
func TestEmptyStoreIsSmall(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "store")
	require.NoError(t, Format(dir, testIdentity, Options{}))
	l, err := Open(dir, Options{})
	require.NoError(t, err)
	w := newWriter(1)
	for range 10 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(5, 100)}))
	}
	state, err := l.Room().Look(4 << 20)
	require.NoError(t, err)
	require.LessOrEqual(t, state.ReserveMax, int64(8<<20))
	var bytes int64
	require.NoError(t, filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil // Pebble has just removed the file.
		}
		if err == nil {
			bytes += 512 * info.Sys().(*syscall.Stat_t).Blocks
		}
		return err
	}))
	require.Positive(t, bytes)
	require.Less(t, bytes, int64(12<<20))
	require.NoError(t, l.Close())
}
