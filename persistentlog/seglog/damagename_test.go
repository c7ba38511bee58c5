package seglog

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
)

// The test damages each file of a store with several segments by flipping bits, removing its second half, or removing
// all of its contents. Every resulting error must name the damaged file.
func TestDamageErrorNamesTheFile(t *testing.T) {
	mem := writeSmallStore(t, true)
	dirs, names := storeFiles(t, mem)
	refused := 0
	for i, name := range names {
		path := mem.PathJoin(dirs[i], name)
		check := func(how string, edit func(*vfs.MemFS) error) {
			broken := mem.CrashClone(vfs.CrashCloneCfg{})
			require.NoError(t, edit(broken))
			_, err := dumpStore(broken)
			// A lost tail is reported through the logger and each group's state instead.
			if err == nil || errors.Is(err, persistentlog.ErrTailLost) {
				return
			}
			refused++
			require.ErrorIs(t, err, persistentlog.ErrDamaged, "%s %s", name, how)
			require.ErrorContains(t, err, path, how)
		}
		check("removed", func(f *vfs.MemFS) error { return f.Remove(path) })
		info, err := mem.Stat(path)
		require.NoError(t, err)
		check("cut", func(f *vfs.MemFS) error {
			return editFile(f, dirs[i], name, func(b []byte) []byte { return b[:len(b)/2] })
		})
		for at := int64(5); at < info.Size(); at += info.Size()/40 + 1 {
			check("flipped", func(f *vfs.MemFS) error {
				return editFile(f, dirs[i], name, func(b []byte) []byte { b[at] ^= 8; return b })
			})
		}
	}
	require.Greater(t, refused, 50)
}
