//go:build unix

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestComparisonWithASlowSourceShowsProgress(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	data := oarlock(t, "backup", c.path, "-").succeeds(t)
	c.stop()
	command := exec.Command(binary, "recover", c.dataDir(1), "--compare", "/dev/stdin")
	source, err := command.StdinPipe()
	require.NoError(t, err)
	n := runInBackground(t, command, command.Start)
	defer n.kill()
	n.awaitLog("comparing with /dev/stdin: still opening")
	_, err = source.Write([]byte(data[:len(data)-1]))
	require.NoError(t, err)
	n.awaitLog("comparing with /dev/stdin: read ")
	_, err = source.Write([]byte(data[len(data)-1:]))
	require.NoError(t, err)
	require.NoError(t, source.Close())
	n.awaitLog("/dev/stdin is not newer")
}

func TestRecoveryDropsTheWritesOfANewerSourceOnlyWithConsent(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	oarlock(t, "kv", "put", "-c", c.path, "key", "old").succeeds(t)
	c.stop()
	stale, newer := t.TempDir(), filepath.Join(t.TempDir(), "newer.backup")
	require.NoError(t, os.CopyFS(stale, os.DirFS(c.dataDir(1))))
	c.start(1)
	oarlock(t, "kv", "put", "-c", c.path, "key", "new").succeeds(t)
	oarlock(t, "backup", c.path, newer).succeeds(t)
	c.stop()

	for source, why := range map[string]string{newer: "would drop writes", newer + ".mistyped": "cannot compare"} {
		for _, mode := range []string{"--dry-run=false", "--dry-run", "--json"} {
			result, file := c.recoverToNewFile("--compare", source, stale, mode)
			result.fails(t, exitFailed, why, source, "--accept-loss")
			require.NoFileExists(t, file)
		}
		oarlock(t, "recover", stale, "--compare", source, "--json").fails(t, exitFailed, why)
	}
	result, _ := c.recoverToNewFile("--compare", newer, stale, "--accept-loss")
	require.Contains(t, result.succeeds(t), "create a new cluster from it: oarlock init CONFIG")
	require.Regexp(t, `lacks writes .* instead:\n.*newer\.backup'?\n$`, result.stderr)
	result, _ = c.recoverToNewFile("--compare", newer, c.dataDir(1))
	result.succeeds(t)
	require.NotContains(t, result.stderr, "lacks writes")
}
