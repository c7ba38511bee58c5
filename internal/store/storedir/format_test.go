package storedir

import (
	"io"
	"io/fs"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
)

// Claim must succeed if a parent directory is unreadable or is on a file system without sync. An I/O error must still
// fail it.
func TestClaimToleratesParentsThatCannotBeSynced(t *testing.T) {
	for _, c := range []struct {
		kind errorfs.OpKind
		err  error
		want bool
	}{
		{errorfs.OpOpenDir, fs.ErrPermission, true},
		{errorfs.OpFileSync, syscall.EINVAL, true},
		{errorfs.OpFileSync, syscall.EIO, false},
	} {
		mem := vfs.NewMem()
		require.NoError(t, mem.MkdirAll("/above/store", 0o700))
		f := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == c.kind && op.Path == "/" {
				return c.err
			}
			return nil
		}))
		_, err := testKind.Claim(f, "/above/store")
		require.Equal(t, c.want, err == nil, "%v: %v", c.err, err)
	}
}

// lockHookFS calls a function just before a lock is taken.
type lockHookFS struct {
	vfs.FS
	beforeLock func()
}

func (f lockHookFS) Lock(name string) (io.Closer, error) {
	f.beforeLock()
	return f.FS.Lock(name)
}

// Two processes format the same directory. Both find it empty, and the one that gets the lock second must not overwrite
// the first one's store.
func TestClaimRefusesAStoreCreatedByAConcurrentFormat(t *testing.T) {
	mem := vfs.NewMem()
	late := lockHookFS{mem, func() {
		require.NoError(t, WriteFile(mem, "/store", IdentityName, testKind.EncodeIdentity(persistentlog.Identity{})))
	}}
	_, err := testKind.Claim(late, "/store")
	require.ErrorIs(t, err, persistentlog.ErrFormatted)
	lock, err := testKind.Lock(mem, "/store")
	require.NoError(t, err, "the lock was given back")
	require.NoError(t, lock.Close())
}
