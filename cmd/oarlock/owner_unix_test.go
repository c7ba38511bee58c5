//go:build unix

package main

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestCommandsOfRootLeaveTheServicesFiles(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const service = 54321
	c := newTestCluster(t, 1)
	home := filepath.Dir(c.path)
	if os.Chown(home, service, service) != nil {
		t.Skip("it needs root")
	}
	require.NoError(t, os.Chown(c.path, service, service))
	require.NoError(t, os.Chmod(filepath.Dir(home), 0o755))
	at := func(name string) string { return filepath.Join(home, name) }
	roots := t.TempDir()
	require.NoError(t, os.Chmod(roots, 0o700))
	port := strconv.Itoa(testPorts(t, 1))

	oarlock(t, "init", c.path).succeeds(t)
	c.start(1)
	c.leader()
	oarlock(t, "kv", "put", "-c", c.path, "k", "-5").succeeds(t)
	oarlock(t, "backup", c.path, at("backups")).succeeds(t)
	oarlock(t, "backup", c.path, filepath.Join(roots, "backup")).succeeds(t)
	oarlock(t, "state", "save", c.path, "--dir", at("states")).succeeds(t)
	archiver := c.startWith(9, exec.Command(binary, "archive", c.path, at("archive")))
	eventually(t, "the archive has a state", func() error {
		if e := oarlock(t, "init", at("c.toml"), "--port", port, "--data", "c", "--from-backup", at("archive")); e.code != 0 {
			return errors.New(e.stderr)
		}
		return nil
	})
	require.Zero(t, archiver.terminate())
	oarlock(t, "backup", "--from-archive", at("archive"), at("exported")).succeeds(t)
	oarlock(t, "join", c.path, "2", "--address", "127.0.0.1:"+port).succeeds(t)
	// The configuration is in a directory of root, as /etc/oarlock is.
	joined := filepath.Join(roots, "joined.toml")
	oarlock(t, "join", joined, "3", "--from", c.member(1).Address, "--address", "127.0.0.1:"+port, "--data", at("joined/3")).succeeds(t)
	c.nodes[1].kill()
	oarlock(t, "recover", at("data/1"), "--to", at("recovered"), "--confirm", c.conf.Cluster.String()).succeeds(t)
	oarlock(t, "init", at("a.toml"), "--port", port, "--data", "a", "--from-backup", at("recovered")).succeeds(t)
	oarlock(t, "init", at("b.toml"), "--port", port, "--data", "b", "--from-backup", filepath.Join(roots, "backup")).succeeds(t)

	for tree, want := range map[string]int{home: service, joined: service, filepath.Join(roots, "backup"): 0} {
		require.NoError(t, filepath.Walk(tree, func(path string, info fs.FileInfo, err error) error {
			require.NoError(t, err)
			require.EqualValues(t, want, info.Sys().(*syscall.Stat_t).Uid, path)
			return nil
		}))
	}
}
