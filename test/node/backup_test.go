package oarlock_test

import (
	"io"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

func TestApplicationIsRestoredFromItsBackup(t *testing.T) {
	ctx := testcluster.Context(t)
	dir, m := t.TempDir(), wordsModel()
	node, err := oarlock.Create(testOptions(t, dir, 1, freeAddress(t), m.New()))
	require.NoError(t, err)
	for range 3 {
		_, err = m.Propose(ctx, node, "hello")
		require.NoError(t, err)
	}
	file := filepath.Join(dir, "words.backup")
	require.NoError(t, backup.CreateFile(file, func(to io.Writer) error {
		_, err := node.Backup(ctx, to)
		return err
	}))
	for range 2 {
		count, err := m.Propose(ctx, node, "hello")
		require.NoError(t, err)
		require.Equal(t, 4, count)
		require.NoError(t, node.Rollback(ctx, file, oarlock.RollbackOptions{}))
	}
	o := testOptions(t, filepath.Join(dir, "new"), 1, freeAddress(t), m.New())
	_, err = oarlock.Restore(o, file)
	require.ErrorContains(t, err, "whose servers may still be running", "the name is the old one")
	o.Cluster += " restored"
	_, err = oarlock.Restore(o, filepath.Join(dir, "none"))
	require.Error(t, err)
	require.NoError(t, node.Close())

	restored, err := oarlock.Restore(o, file)
	require.NoError(t, err)
	second := testOptions(t, filepath.Join(dir, "new"), 2, freeAddress(t), m.New())
	second.Cluster = o.Cluster
	joined, err := oarlock.Join(ctx, second, o.Address)
	require.NoError(t, err)
	closeAtCleanup(t, joined)
	count, err := m.Propose(ctx, joined, "hello")
	require.NoError(t, err)
	require.Equal(t, 4, count)
	require.NoError(t, restored.Close())
	_, err = oarlock.Restore(o, file)
	require.ErrorIs(t, err, oarlock.ErrStoreExists)
	o.Machine = m.New()
	again, err := oarlock.Start(o)
	require.NoError(t, err)
	closeAtCleanup(t, again)
	count, err = m.Propose(ctx, again, "hello")
	require.NoError(t, err)
	require.Equal(t, 5, count)
}

func TestModelIsRolledBackToAnEntryWithAndWithoutASpareMachine(t *testing.T) {
	t.Parallel()
	type state struct {
		Sum   int
		Calls map[int]bool
	}
	add := func(s *state, _ oarlock.Entry, n int) (int, error) {
		s.Sum, s.Calls[n] = s.Sum+n, true
		return s.Sum + len(s.Calls), nil
	}
	for _, since := range []uint64{1, 2} {
		ctx, dir, m := t.Context(), t.TempDir(), oarlock.NewModel(&state{1000, map[int]bool{}}, add).Since(since)
		node, err := oarlock.Create(testOptions(t, dir, 1, freeAddress(t), m.New()))
		require.NoError(t, err)
		closeAtCleanup(t, node)
		_, err = m.Propose(ctx, node, 10)
		require.NoError(t, err)
		first, err := node.Client().Backup(ctx, io.Discard, client.BackupOptions{History: true})
		require.NoError(t, err)
		_, err = m.Propose(ctx, node, 20)
		require.NoError(t, err)
		file := filepath.Join(dir, "history.backup")
		require.NoError(t, backup.CreateFile(file, func(to io.Writer) error {
			_, err := node.Client().Backup(ctx, to, client.BackupOptions{History: true})
			return err
		}))
		for _, spare := range []oarlock.StateMachine{nil, m.New()} {
			require.NoError(t, node.Rollback(ctx, file, oarlock.RollbackOptions{Until: first.Last, Machine: spare}))
			got, err := m.Propose(ctx, node, 100)
			require.NoError(t, err)
			require.Equal(t, 1112, got)
		}
	}
}

// randomStateMachine generates a snapshot of randomStateBytes without holding it in memory.
type randomStateMachine struct{ statemachine.StateMachine }

const randomStateBytes = 64 << 20

func (n randomStateMachine) Snapshot() (statemachine.Snapshot, error) { return n, nil }
func (randomStateMachine) Close() error                               { return nil }
func (randomStateMachine) WriteTo(w io.Writer) (int64, error) {
	return io.CopyN(w, rand.NewChaCha8([32]byte{}), randomStateBytes)
}

func TestBackupAllocatesLessThanTheStateSize(t *testing.T) {
	node, err := oarlock.Create(testOptions(t, t.TempDir(), 1, freeAddress(t), randomStateMachine{wordsModel().New()}))
	require.NoError(t, err)
	closeAtCleanup(t, node)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	info, err := node.Backup(t.Context(), io.Discard) // Backup verifies every byte, even if the output is discarded.
	require.NoError(t, err)
	runtime.ReadMemStats(&after)
	require.Greater(t, info.Bytes, int64(randomStateBytes))
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(randomStateBytes))
}
