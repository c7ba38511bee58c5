package logtest_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/logtest"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
)

// tortureTarget is a logtest.TortureStore for a segment log.
type tortureTarget struct{ *storetest.TortureStore }

func (v tortureTarget) Copy() (logtest.TortureStore, error) {
	copied, err := v.TortureStore.Copy()
	return tortureTarget{copied}, err
}

// runTortures runs Torture with successive seeds and returns the first failure.
func runTortures(t *testing.T, open storetest.Opener, runs uint64) error {
	t.Helper()
	mem := vfs.NewCrashableMem()
	require.NoError(t, seglog.Format(storetest.Dir, storetest.Identity, seglog.Options{FS: mem, SegmentBytes: 64 << 10}))
	for seed := range runs {
		_, err := logtest.Torture(func() (logtest.TortureStore, error) { return tortureTarget{storetest.NewTortureStore(mem, open)}, nil }, seed)
		if err != nil {
			return err
		}
	}
	return nil
}

func openSegments(f vfs.FS) (persistentlog.PersistentLog, error) {
	return seglog.Open(storetest.Dir, seglog.Options{FS: f, SegmentBytes: 64 << 10})
}

// faultyLog wraps a log and adds one bug. Methods without a hook behave correctly.
type faultyLog struct {
	persistentlog.PersistentLog
	save   func(l persistentlog.PersistentLog, updates []persistentlog.Update) error
	blocks func(blocks []raft.Block, err error) ([]raft.Block, error)
	load   func(s persistentlog.State, err error) (persistentlog.State, error)
}

func (w *faultyLog) Save(updates []persistentlog.Update) error {
	if w.save != nil {
		return w.save(w.PersistentLog, updates)
	}
	return w.PersistentLog.Save(updates)
}

func (w *faultyLog) Blocks(id raft.GroupID, from, to raft.Index, maxBytes int) ([]raft.Block, error) {
	blocks, err := w.PersistentLog.Blocks(id, from, to, maxBytes)
	if w.blocks != nil {
		blocks, err = w.blocks(blocks, err)
	}
	return blocks, err
}

func (w *faultyLog) Load(id raft.GroupID) (persistentlog.State, error) {
	s, err := w.PersistentLog.Load(id)
	if w.load != nil {
		s, err = w.load(s, err)
	}
	return s, err
}

func (w *faultyLog) openOn(f vfs.FS) (persistentlog.PersistentLog, error) {
	l, err := openSegments(f)
	if err != nil {
		return nil, err
	}
	log := *w
	log.PersistentLog = l
	return &log, nil
}

// noSyncFS is a file system on which SyncData does nothing.
type noSyncFS struct{ vfs.FS }

type noSyncFile struct{ vfs.File }

func (noSyncFile) SyncData() error { return nil }

func (f noSyncFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.OpenReadWrite(name, category, opts...)
	return noSyncFile{file}, err
}

func TestTortureFindsEveryKindOfBug(t *testing.T) {
	slowtest.Mark(t)
	require.NoError(t, runTortures(t, openSegments, 5), "there is none")
	unnamed := func(err error) error {
		if errors.Is(err, persistentlog.ErrDamaged) {
			return fmt.Errorf("something is strange: %s", err) //nolint:errorlint // the bug: it is not said by its name
		}
		return err
	}
	for name, c := range map[string]struct {
		open storetest.Opener
		says string
	}{
		"saves are not synced": {func(f vfs.FS) (persistentlog.PersistentLog, error) { return openSegments(noSyncFS{f}) }, ""},
		"a failed save is reported as done": {(&faultyLog{save: func(l persistentlog.PersistentLog, updates []persistentlog.Update) error {
			if err := l.Save(updates); errors.Is(err, persistentlog.ErrBadUpdate) {
				return err
			}
			return nil
		}}).openOn, "want"},
		"a second update of a save is forgotten": {(&faultyLog{save: func(l persistentlog.PersistentLog, updates []persistentlog.Update) error {
			return l.Save(updates[:1])
		}}).openOn, "group"},
		"a failed read is called damage": {(&faultyLog{blocks: func(blocks []raft.Block, err error) ([]raft.Block, error) {
			if err != nil && !errors.Is(err, persistentlog.ErrCompacted) && !errors.Is(err, persistentlog.ErrUnavailable) {
				err = fmt.Errorf("%w: %w", persistentlog.ErrDamaged, err)
			}
			return blocks, err
		}}).openOn, "nothing is damaged"},
		"damage has another name": {func(f vfs.FS) (persistentlog.PersistentLog, error) {
			l, err := openSegments(f)
			return l, unnamed(err)
		}, "something is strange"},
		"damage of a block is a panic": {(&faultyLog{blocks: func(blocks []raft.Block, err error) ([]raft.Block, error) {
			if errors.Is(err, persistentlog.ErrDamaged) {
				panic("a block that cannot be")
			}
			return blocks, err
		}}).openOn, "panic: a block that cannot be"},
		"the newest entry is left out": {(&faultyLog{load: func(s persistentlog.State, err error) (persistentlog.State, error) {
			if s.Next > s.First {
				s.Next--
			}
			return s, err
		}}).openOn, "Next"},
		"there is no sync marker": {func(f vfs.FS) (persistentlog.PersistentLog, error) {
			if _, err := f.Stat(f.PathJoin(storetest.Dir, storedir.SyncMarkerName)); err == nil {
				if err := storedir.CreateSyncMarker(f, storetest.Dir, storetest.Identity.Store, 0, 0); err != nil {
					return nil, err
				}
			}
			return openSegments(f)
		}, "damaged data was accepted as valid"},
		"undamaged stores are refused at times": {func(f vfs.FS) (persistentlog.PersistentLog, error) {
			l, err := openSegments(f)
			if err == nil {
				if n := l.(*seglog.Log).SaveNumber(); n > 30 && n%8 == 0 {
					return nil, errors.Join(persistentlog.ErrDamaged, l.Close())
				}
			}
			return l, err
		}, "nothing is damaged"},
	} {
		t.Run(strings.ReplaceAll(name, " ", "_"), func(t *testing.T) {
			err := runTortures(t, c.open, 150)
			require.Error(t, err)
			require.ErrorContains(t, err, c.says)
			t.Logf("%.200s", err)
		})
	}
}
