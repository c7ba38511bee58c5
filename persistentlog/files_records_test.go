package persistentlog_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// recordOn returns the value of the test's record, or "" if it does not exist.
func recordOn(t *testing.T, disk vfs.FS, name string) string {
	t.Helper()
	f, err := openVFS(disk)
	require.NoError(t, err)
	value, err := f.ReadRecord(7, name)
	if !errors.Is(err, persistentlog.ErrNoRecord) {
		require.NoError(t, err)
	}
	return string(value)
}

func TestRecordHasAnAllowedValueAfterAnyCrashOrError(t *testing.T) {
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		disk, name := vfs.NewCrashableMem(), []string{"note", "empty_state"}[seed%2] // the second one is packed
		allowed, running := []string{""}, false                                      // the last value that succeeded, and all that were tried since
		crash := func() {
			clone := disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * random.IntN(3), RNG: random})
			require.Contains(t, allowed, recordOn(t, clone, name), "seed %d", seed)
		}
		f, err := openVFS(errorfs.Wrap(disk, errorfs.InjectorFunc(func(errorfs.Op) error {
			crash()
			if running && random.IntN(25) == 0 {
				return errorfs.ErrInjected
			}
			return nil
		})))
		require.NoError(t, err)
		running = true
		for step := range 20 {
			value := ""
			if random.IntN(3) > 0 {
				value = fmt.Sprint("value ", step, strings.Repeat(".", 2000*random.IntN(2)))
			}
			allowed = append(allowed, value)
			if value == "" {
				err = f.DeleteRecord(7, name)
			} else {
				err = f.WriteRecord(7, name, []byte(value))
			}
			if err == nil {
				allowed = []string{value}
			} else {
				require.ErrorIs(t, err, errorfs.ErrInjected)
			}
			require.Contains(t, allowed, recordOn(t, disk, name), "seed %d", seed)
			crash()
		}
	}
}

func TestRecordsAreSeparateAndDetectDamage(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	require.NoError(t, f.DeleteRecord(7, "a"))
	require.ErrorContains(t, f.WriteRecord(7, "a/b", nil), "invalid record name")
	require.NoError(t, f.WriteRecord(7, "a", []byte("first")))
	require.NoError(t, f.WriteRecord(7, "a", []byte("second")))
	require.NoError(t, f.WriteRecord(7, "a_b", nil))
	_, err := f.ReadRecord(8, "a")
	require.ErrorIs(t, err, persistentlog.ErrNoRecord)
	list, err := f.List(7)
	require.NoError(t, err)
	require.Empty(t, list)

	path := filepath.Join(dir, "0000000000000007", "a-0000000000000002.record")
	intact, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, "oarrecd\x01second", string(intact[:len(intact)-4]))
	for at := range intact {
		flipped := []byte(string(intact))
		flipped[at] ^= 2
		for _, damaged := range [][]byte{flipped, intact[:at]} {
			require.NoError(t, os.WriteFile(path, damaged, 0o600))
			_, err = f.ReadRecord(7, "a")
			require.ErrorIs(t, err, persistentlog.ErrDamaged)
		}
	}
	require.NoError(t, f.DeleteRecord(7, "a"))
	value, err := f.ReadRecord(7, "a_b")
	require.NoError(t, err)
	require.Empty(t, value)
}

func TestFirstRecordsOfManyGroupsShareAFewFiles(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	var all sync.WaitGroup
	for id := range raft.GroupID(300) {
		all.Go(func() {
			if err := errors.Join(f.WriteRecord(id+2, "application", fmt.Append(nil, id+2)), f.WriteRecord(id+2, "empty_state", nil)); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	require.NoError(t, f.Close())
	paths, err := filepath.Glob(filepath.Join(dir, "*", "*"))
	require.NoError(t, err)
	require.Len(t, paths, 2)
	require.Equal(t, "f7fffffffffffffe", filepath.Base(filepath.Dir(paths[0])))
	require.NoError(t, os.Truncate(paths[0], 100))

	f = openFiles(t, dir)
	for id := raft.GroupID(2); id < 256; id++ {
		value, err := f.ReadRecord(id, "application")
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(id), string(value))
		_, err = f.ReadRecord(id, "empty_state")
		require.NoError(t, err, "an empty value exists")
	}
	_, err = f.ReadRecord(256, "application")
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	_, err = f.ReadRecord(256, "note")
	require.ErrorIs(t, err, persistentlog.ErrNoRecord, "the damage hides no other record")
	require.NoError(t, f.WriteRecord(256, "application", []byte("again")))
	value, err := f.ReadRecord(256, "application")
	require.NoError(t, err)
	require.Equal(t, "again", string(value))
}
