//go:build unix

package storedir_test

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/pebblelog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
)

type managedLog interface {
	persistentlog.PersistentLog
	persistentlog.SpaceManaged
}

func TestLogReportsItsDeletedNewestFileButNoFileThatItReplaces(t *testing.T) {
	for pattern, create := range map[string]func(dir string) (managedLog, error){
		"segments/*.segment": func(dir string) (managedLog, error) {
			options := seglog.Options{SegmentBytes: 64 << 10}
			require.NoError(t, seglog.Format(dir, storetest.Identity, options))
			return seglog.Open(dir, options)
		},
		"pebble/0*.log": func(dir string) (managedLog, error) {
			options := pebblelog.Options{MemtableBytes: 1 << 20}
			require.NoError(t, pebblelog.Format(dir, storetest.Identity, options))
			return pebblelog.Open(dir, options)
		},
	} {
		for _, saves := range []int{0, 100} {
			dir := filepath.Join(t.TempDir(), "store")
			l, err := create(dir)
			require.NoError(t, err)
			room := l.Room()
			isDeleted := func() bool {
				state, err := room.Look(0)
				return err == nil && state.Deleted
			}
			newest := func() string {
				files, err := filepath.Glob(filepath.Join(dir, pattern))
				require.NoError(t, err)
				require.NotEmpty(t, files, pattern)
				return files[len(files)-1]
			}
			first := newest()

			var stop, alarmed atomic.Bool
			var looks sync.WaitGroup
			looks.Go(func() {
				for !stop.Load() && !alarmed.Load() {
					alarmed.Store(isDeleted())
				}
			})
			err = saveAndCompact(l, saves)
			stop.Store(true)
			looks.Wait()
			require.NoError(t, err)
			require.False(t, alarmed.Load() || isDeleted(), pattern)
			last := newest()
			require.Equal(t, saves > 0, last != first, pattern)

			moved := filepath.Join(dir, "moved")
			require.NoError(t, os.Rename(last, moved))
			require.False(t, isDeleted(), pattern)
			require.NoError(t, os.Remove(moved))
			require.True(t, isDeleted(), pattern)
			require.NoError(t, l.Close())
		}
	}
}

// saveAndCompact makes a log start, recycle and remove files.
func saveAndCompact(l managedLog, saves int) error {
	w := storetest.NewWriter(1)
	for range saves {
		u := w.Update(1, 50<<10)
		snapshot := persistentlog.Update{Group: 1, Snapshot: &raft.SnapshotMeta{Group: 1, Index: w.Next - 1, Term: w.Term, Chain: w.Chain}}
		if err := errors.Join(l.Save([]persistentlog.Update{u}), l.Save([]persistentlog.Update{snapshot}), l.Compact(1, w.Next-1)); err != nil {
			return err
		}
	}
	return nil
}
