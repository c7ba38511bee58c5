package main

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

func TestRecoverMergesStoresThatNoServerOpens(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	cl, acked := c.connect(), ackedWrites{}
	keys := []string{"apple", "banana", "cherry", "damson"}
	for _, key := range keys {
		c.write(cl, acked, key, 1, 10)
		for id := raft.ServerID(1); id <= 3; id++ {
			c.awaitCaughtUp(id, c.leader())
		}
	}
	c.stop()
	dirs := []string{c.dataDir(1), c.dataDir(2), c.dataDir(3)}
	for i, dir := range dirs {
		segment := filepath.Join(dir, "log", "segments", "0000000000000001.segment")
		content, err := os.ReadFile(segment)
		require.NoError(t, err)
		content[bytes.Index(content, []byte(keys[i]))] ^= 1
		require.NoError(t, os.WriteFile(segment, content, 0o600))
	}
	oarlock(t, "node", c.path, "1").fails(t, exitStorage, "oarlock recover DATA_DIR...")

	dump := oarlock(t, "log", "dump", dirs[1])
	dump.fails(t, exitFailed, "damaged")
	require.Regexp(t, `(?s)apple.*cherry.*damson`, dump.stdout)
	require.NotContains(t, dump.stdout, "anana")
	verify := oarlock(t, "log", "verify", dirs[1])
	verify.fails(t, exitFailed, "damaged")
	require.Regexp(t, `the save at offset \d+ is damaged.*\n(entries \d+ to \d+: all checksums match\n){2}`, verify.stdout)

	c.requireRecoveryRefused("accept that with --use 2", dirs[1])
	e, file := c.recoverToNewFile(dirs...)
	e.succeeds(t)
	require.Contains(t, e.stderr, "group 1 is merged from intact parts")
	require.NotContains(t, e.stderr, "warning")
	restored := restoredCluster(t, file)
	restored.requireKept(restored.connect(), acked)
}
