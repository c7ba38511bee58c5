package oarlock_test

import (
	"context"
	"io"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/statemachine"
)

func TestApplicationComesBackFromItsBackup(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	dir, m := t.TempDir(), words()
	node, err := oarlock.Create(options(t, dir, 1, freeAddress(t), m.New()))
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
		require.NoError(t, node.SetBack(ctx, file, oarlock.SetBackOptions{}))
	}
	o := options(t, filepath.Join(dir, "new"), 1, freeAddress(t), m.New())
	_, err = oarlock.Restore(o, file)
	require.ErrorContains(t, err, "whose servers may still be running", "the name is the old one")
	o.Cluster += " restored"
	_, err = oarlock.Restore(o, filepath.Join(dir, "none"))
	require.Error(t, err)
	require.NoError(t, node.Close())

	restored, err := oarlock.Restore(o, file)
	require.NoError(t, err)
	second := options(t, filepath.Join(dir, "new"), 2, freeAddress(t), m.New())
	second.Cluster = o.Cluster
	joined, err := oarlock.Join(ctx, second, o.Address)
	require.NoError(t, err)
	closeLater(t, joined)
	count, err := m.Propose(ctx, joined, "hello")
	require.NoError(t, err)
	require.Equal(t, 4, count)
	require.NoError(t, restored.Close())
	_, err = oarlock.Restore(o, file)
	require.ErrorIs(t, err, oarlock.ErrStoreExists)
	o.Machine = m.New()
	again, err := oarlock.Start(o)
	require.NoError(t, err)
	closeLater(t, again)
	count, err = m.Propose(ctx, again, "hello")
	require.NoError(t, err)
	require.Equal(t, 5, count)
}

// noise is a state machine whose snapshot has noiseBytes, and takes no memory.
type noise struct{ statemachine.StateMachine }

const noiseBytes = 64 << 20

func (n noise) Snapshot() (statemachine.Snapshot, error) { return n, nil }
func (noise) Close() error                               { return nil }
func (noise) WriteTo(w io.Writer) (int64, error) {
	return io.CopyN(w, rand.NewChaCha8([32]byte{}), noiseBytes)
}

func TestBackupAllocatesLessThanTheStateHas(t *testing.T) {
	node, err := oarlock.Create(options(t, t.TempDir(), 1, freeAddress(t), noise{words().New()}))
	require.NoError(t, err)
	closeLater(t, node)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	info, err := node.Backup(t.Context(), io.Discard) // it verifies every byte
	require.NoError(t, err)
	runtime.ReadMemStats(&after)
	require.Greater(t, info.Bytes, int64(noiseBytes))
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(noiseBytes))
}
