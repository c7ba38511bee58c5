package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/slowtest"
)

// settings writes the cluster's settings file, and returns the flag for it.
func (c listCluster) settings(text string) string {
	path := filepath.Join(c.dir, "settings.toml")
	require.NoError(c.t, os.WriteFile(path, []byte(text), 0o600))
	return "--settings=" + path
}

func TestNodeTakesItsClusterAndLogLevelsFromTheSettingsFile(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "", 1)
	oarlock(t, c.args(1, "--settings=")...).fails(t, exitServerUsage, "--settings is empty")
	oarlock(t, c.args(1, "--settings=missing")...).fails(t, exitServerConfig, "cannot read the settings file")
	oarlock(t, c.args(1, c.settings(""))...).fails(t, exitServerUsage, "cluster.name")
	server := c.start(1, "--set=logging.format=text", c.settings("cluster.name = 'shop'\nlogging.format = 'json'"))
	server.awaitLog(`"keys":"cluster.name,logging.format"`)
	c.awaitReady(1)
	c.settings("cluster.name = 'shop'\nlogging.levels = 'tcp=warn'")
	require.NoError(t, server.cmd.Process.Signal(syscall.SIGHUP))
	server.awaitLog(`"levels":"tcp=warn"`)
	require.Zero(t, server.terminate())
	oarlock(t, c.args(1, "--cluster=shop")...).fails(t, exitServerConfig, "(--settings)")
}

func TestNodeOfAListRestoresAnEarlierState(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	old := newListCluster(t, "shop", 1)
	archived, file := filepath.Join(old.dir, "archive"), filepath.Join(old.dir, "all.backup")
	old.start(1, old.settings("archive.directory = 'archive'"))
	old.awaitReady(1)
	var ends []string
	for _, value := range []string{"early", "late"} {
		oarlock(t, "kv", "-c", old.config(1), "put", "k", value).succeeds(t)
		oarlock(t, "backup", old.config(1), file, "--force").succeeds(t)
		written, err := backup.CheckFile(file)
		require.NoError(t, err)
		eventually(t, "the archive has the write", func() error {
			result := oarlock(t, "backup", "--from-archive", archived, file, "--force")
			info, err := backup.CheckFile(file)
			if result.code != 0 || err != nil || info.Last < written.Last {
				return fmt.Errorf("the export printed: %s", result.stderr)
			}
			ends = append(ends, fmt.Sprint(info.Last))
			return nil
		})
	}
	for _, source := range []string{file, archived} {
		byFlags, byFile := newListCluster(t, "shop-2", 1), newListCluster(t, "shop-3", 1)
		oarlock(t, byFlags.args(1, "--until", ends[0])...).fails(t, exitServerUsage, "--until needs --from-backup")
		byFlags.start(1, "--from-backup", source, "--until", ends[0])
		byFile.start(1, byFile.settings(fmt.Sprintf("[start]\nfrom_backup = %q\nuntil = %s", source, ends[0])))
		for _, c := range []listCluster{byFlags, byFile} {
			c.awaitReady(1)
			require.Equal(t, "early\n", oarlock(t, "kv", "-c", c.config(1), "get", "k").succeeds(t))
		}
	}
}

func TestAdvisedCommandBeginsANewArchiveForAServer(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 1)
	archived, settings := filepath.Join(c.dir, "archive"), c.settings("[archive]\ndirectory = 'archive'\ninterval = '50ms'")
	server := c.start(1, settings)
	server.awaitLog("stored a full backup")
	require.Zero(t, server.terminate())
	require.NoError(t, os.RemoveAll(archived))

	server = c.start(1, settings)
	server.awaitLog(fmt.Sprintf("run `oarlock archive %s %s --new` until it logs `stored a full backup`", c.config(1), archived))
	require.NoDirExists(t, archived)
	archiver := runUntilTestEnds(t, exec.Command(binary, "archive", c.config(1), archived, "--new"))
	archiver.awaitLog("stored a full backup")
	require.Zero(t, archiver.terminate())

	require.Zero(t, server.terminate()) // A restart saves the wait for the server's next attempt.
	c.start(1, settings).awaitLog("msg=archiving")
}
