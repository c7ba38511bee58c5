package storedir

import (
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSyncReturnsTheKernelError(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pipe")
	require.NoError(t, syscall.Mkfifo(path, 0o600))
	pipe, err := PrivateFS(vfs.Default).OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	require.ErrorIs(t, pipe.SyncData(), syscall.EINVAL)
	require.NoError(t, pipe.Close())
}

func TestSyncIsSafeDuringGarbageCollectionAndStackDumps(t *testing.T) {
	file, err := PrivateFS(vfs.Default).Create(filepath.Join(t.TempDir(), "file"), vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for range 20 {
				_, err := file.WriteAt([]byte("x"), 0)
				assert.NoError(t, err)
				assert.NoError(t, file.SyncData())
				runtime.GC()
				runtime.Stack(make([]byte, 1<<16), true)
			}
		})
	}
	all.Wait()
	require.NoError(t, file.Close())
}
