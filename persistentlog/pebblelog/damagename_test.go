package pebblelog

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
)

// storeOfKilledProcess returns a store with several tables, two manifests, and a write-ahead log that contains saves.
func storeOfKilledProcess(t *testing.T) (*vfs.MemFS, persistentlog.State) {
	t.Helper()
	mem := newFormattedDisk(t)
	w := newWriter(1)
	for range 3 {
		l := mustOpen(t, mem)
		for range 5 {
			require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 300)}))
		}
		require.NoError(t, l.Close())
	}
	l := mustOpen(t, mem)
	state, err := l.Load(1)
	require.NoError(t, err)
	require.NoError(t, l.Close())
	return mem, state
}

// The test damages each file of a store by flipping a bit, removing its second half, or removing all of its contents.
// Every resulting error must name the damaged file.
func TestDamageErrorNamesTheFile(t *testing.T) {
	mem, want := storeOfKilledProcess(t)
	inside := mem.PathJoin(testDir, pebbleDirName)
	names, err := mem.List(inside)
	require.NoError(t, err)
	type place struct{ dir, name string }
	places := []place{{testDir, storedir.IdentityName}, {testDir, storedir.SyncMarkerName}}
	for _, name := range names {
		places = append(places, place{inside, name})
	}
	refused := map[string]int{}
	for _, p := range places {
		kind := strings.TrimRight(p.name, "0123456789")
		if at := strings.LastIndex(p.name, "."); at > 0 {
			kind = p.name[at:]
		}
		check := func(how string, edit func(*vfs.MemFS) error) {
			broken := mem.CrashClone(vfs.CrashCloneCfg{})
			require.NoError(t, edit(broken))
			err := readWholeStore(t, broken, want)
			if err == nil {
				return
			}
			refused[kind]++
			named, _, _ := strings.Cut(p.name, ".0") // Ignore the counter in the name of a marker file.
			if !strings.Contains(err.Error(), named) {
				t.Errorf("%s %s: %v", p.name, how, err)
			}
		}
		check("removed", func(f *vfs.MemFS) error { return f.Remove(f.PathJoin(p.dir, p.name)) })
		info, err := mem.Stat(mem.PathJoin(p.dir, p.name))
		require.NoError(t, err)
		if info.Size() == 0 {
			continue
		}
		check("cut", func(f *vfs.MemFS) error {
			return editFile(f, p.dir, p.name, func(b []byte) []byte { return b[:len(b)/2] })
		})
		for at := int64(5); at < info.Size(); at += info.Size()/9 + 1 {
			check("flipped", func(f *vfs.MemFS) error {
				return editFile(f, p.dir, p.name, func(b []byte) []byte { b[at] ^= 8; return b })
			})
		}
	}
	t.Log(refused)
}

// readWholeStore opens a store and reads all of it. Any data that it can read must match what was saved.
func readWholeStore(t *testing.T, f vfs.FS, want persistentlog.State) error {
	t.Helper()
	l, err := Open(testDir, testOptions(f))
	if err != nil {
		return err
	}
	defer func() { _ = l.Close() }() // Errors from closing a damaged store do not matter here.
	state, err := l.Load(1)
	if err != nil || state.Hard.Lost {
		return err
	}
	require.Equal(t, want, state)
	_, err = l.Blocks(1, 1, state.Next, 1<<30)
	return err
}
