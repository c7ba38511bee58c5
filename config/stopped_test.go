package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestStoppedServerIsReadBlockByBlockAndItsDamageIsNamed(t *testing.T) {
	t.Parallel()
	c := newTestConfig(t, 1)
	require.NoError(t, c.Format(1))
	_, s := startCluster(t, c)
	// The second write is needed because damage in the last save would count as a harmless torn write.
	for _, size := range []int{100_000, 1} {
		_, err := s.Propose(t.Context(), raft.DefaultGroup, kv.Put([]byte("k"), []byte(strings.Repeat("v", size))))
		require.NoError(t, err)
	}
	require.NoError(t, s.Close())

	dir := c.DataDir(c.Members[0])
	require.NoError(t, os.Remove(filepath.Join(dir, "log", "LOCK")))
	stopped, err := OpenStopped(dir, t.TempDir())
	require.NoError(t, err)
	first, err := stopped.First()
	require.NoError(t, err)
	next := first
	require.NoError(t, stopped.Blocks(first, stopped.Last+1, func(b raft.Block) error {
		require.Equal(t, next, b.First())
		next = b.Next()
		return nil
	}))
	require.Equal(t, stopped.Last+1, next)
	require.NoError(t, stopped.Close())
	require.NoFileExists(t, filepath.Join(dir, "log", "LOCK"), "something was changed")

	segments, err := filepath.Glob(filepath.Join(dir, "log", "segments", "*.segment"))
	require.NoError(t, err)
	content, err := os.ReadFile(segments[0])
	require.NoError(t, err)
	content[50_000]++ // This byte is inside the long value.
	require.NoError(t, os.WriteFile(segments[0], content, 0o600))
	_, err = OpenStopped(dir, t.TempDir())
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.ErrorContains(t, err, segments[0], "the file is named, not its copy")
}
