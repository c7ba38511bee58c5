package tables

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
)

const backupWords = 200

// restoreWords starts a server from a backup of backupWords rows.
func restoreWords(t *testing.T, c *testcluster.Cluster[*oarlock.Node], storage string, machine oarlock.StateMachine) *oarlock.Node {
	file := filepath.Join(t.TempDir(), "backup")
	_, err := oarlock.BackupMachine(testcluster.Context(t), file, wordModel(wordOf).NewWith(func(s *wordList) {
		for n := range backupWords {
			s.Rows.Put(n, strconv.Itoa(n))
		}
	}), oarlock.MachineBackupOptions{})
	require.NoError(t, err)
	return c.Add(1)(oarlock.Restore(oarlock.Options{
		Cluster: "words", ID: 1, Dir: c.Dir(1), Address: c.Address(1), Machine: machine,
		Logger: slog.New(slog.DiscardHandler), Settings: map[string]string{"tables.storage": storage},
	}, file))
}

func TestStartFromABackupIndexesEachRowOnce(t *testing.T) {
	t.Parallel()
	for _, storage := range []string{"memory", "disk"} {
		var derived atomic.Int64
		model := wordModel(func(n int, word string) []string {
			derived.Add(1)
			return wordOf(n, word)
		})
		ctx, c := testcluster.Context(t), testcluster.New[*oarlock.Node](t)
		node := restoreWords(t, c, storage, model.New())
		require.NoError(t, node.WaitReady(ctx))
		require.EqualValues(t, backupWords, derived.Load(), storage)
		count, err := model.Propose(ctx, node, [2]int{-1, 0})
		require.NoError(t, err)
		require.Equal(t, backupWords+1, count)
	}
}

// stopWatcher is a model's state machine that shows when its replica has stopped.
type stopWatcher struct {
	modelMachine
	ctx context.Context
}

func (w *stopWatcher) InterruptBy(ctx context.Context) func() {
	w.ctx = ctx
	return w.modelMachine.(apply.IndexBuilder).InterruptBy(ctx)
}

func TestCloseInterruptsTheBuildingOfAnIndex(t *testing.T) {
	t.Parallel()
	for _, storage := range []string{"memory", "disk"} {
		var derived atomic.Int64
		watcher, building := new(stopWatcher), make(chan struct{})
		watcher.modelMachine = wordModel(func(n int, word string) []string {
			if derived.Add(1) == 1 {
				close(building)
				<-watcher.ctx.Done()
			}
			return wordOf(n, word)
		}).New().(modelMachine)
		c := testcluster.New[*oarlock.Node](t)
		node := restoreWords(t, c, storage, watcher)
		<-building
		require.NoError(t, node.Close())
		require.EqualValues(t, 1, derived.Load(), storage)
	}
}

// interruptingStore calls a function before it loads an entry of an index.
type interruptingStore struct {
	rows.Store
	beforeEntry func()
}

func (s interruptingStore) NewTree() rows.Tree {
	return interruptingTree{s.Store.NewTree(), s.beforeEntry}
}

type interruptingTree struct {
	rows.Tree
	beforeEntry func()
}

func (t interruptingTree) Load(key, row []byte) error {
	if row == nil {
		t.beforeEntry()
	}
	return t.Tree.Load(key, row)
}

func TestInterruptedRestoreEndsAtOnceAndChangesNothing(t *testing.T) {
	const count = 10
	source := newMachine[wordList]()
	require.NoError(t, source.write(func(s *wordList) {
		for n := range count {
			s.Rows.Put(n, "new")
		}
	}))
	errStopped := errors.New("stopped")
	for _, store := range []rows.Store{rows.Memory{}, openDisk(t, vfs.NewMem())} {
		for last := 1; last <= count; last++ {
			ctx, stop := context.WithCancelCause(t.Context())
			loaded := 0
			m := newMachine[wordList](indexedProgram)
			m.start(t, interruptingStore{store, func() {
				loaded++
				if loaded == last {
					stop(errStopped)
				}
			}}, m.Schema())
			require.NoError(t, m.write(func(s *wordList) { s.Rows.Put(1, "old") }))
			before := m.StateHash()

			undo := m.modelMachine.(apply.IndexBuilder).InterruptBy(ctx)
			require.ErrorIs(t, m.load(source.save(t), m.Schema()), errStopped)
			require.Equal(t, last, loaded)
			require.Equal(t, before, m.StateHash())
			m.requireIndexes(t)

			undo()
			require.NoError(t, m.load(source.save(t), m.Schema()))
			require.Equal(t, source.StateHash(), m.StateHash())
			m.requireIndexes(t)
			stop(nil)
		}
	}
}

type letter struct{ To, Text string }

type mailbox struct{ Rows oarlock.Table[int, letter] }

var byRecipient = oarlock.NewIndex(func(_ int, l letter) []string { return []string{l.To} })

func (s *mailbox) keepIndexes() { s.Rows = oarlock.Indexed(byRecipient) }

func TestActivationThatBuildsAnIndexCanBeInterrupted(t *testing.T) {
	m := newMachine[mailbox](indexedProgram)
	require.NoError(t, m.write(func(s *mailbox) { s.Rows.Put(1, letter{"someone", "hello"}) }))
	ctx, stop := context.WithCancel(t.Context())
	stop()
	defer m.modelMachine.(apply.IndexBuilder).InterruptBy(ctx)()
	withoutText := slices.DeleteFunc(slices.Clone(m.Schema()), func(item string) bool { return strings.Contains(item, ".Text ") })
	require.ErrorIs(t, m.ChangeSchema(withoutText), context.Canceled)
}
