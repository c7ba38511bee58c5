package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestCommandsPrintTheOutcomeOfARestoreOnStandardErrorOnly(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newListCluster(t, "shop", 1)
	_, address, _ := strings.Cut(c.members, "@")
	requireNote := func(code int, note string) {
		t.Helper()
		for _, args := range [][]string{{"status"}, {"status", "--json"}, {"member", "wait"}, {"member", "wait", "--json"}} {
			if code != 0 {
				args = append(args, "--timeout", "3s")
			}
			result := oarlock(t, append(args, address)...)
			require.Equal(t, code, result.code, "%v: %s", args, result.stderr)
			require.Regexp(t, `note for servers \[1\]: .*`+note, result.stderr, args)
			if isReasonToWait := code != 0 && args[0] == "status"; isReasonToWait {
				require.Regexp(t, "begins no empty cluster: .*"+note, result.stdout, args)
			} else {
				require.NotRegexp(t, note, result.stdout, args)
			}
		}
	}
	server := c.start(1)
	c.awaitReady(1)
	placed := filepath.Join(c.data(1), "restore.backup")
	oarlock(t, "backup", address, placed).succeeds(t)
	require.Zero(t, server.terminate())
	oarlock(t, c.args(1)...).fails(t, exitServerConfig, "restore.backup lies beside a store")

	old, misnamed := c.data(1)+".old", filepath.Join(c.data(1), "daily")
	require.NoError(t, os.Rename(c.data(1), old))
	require.NoError(t, os.Mkdir(c.data(1), 0o700))
	require.NoError(t, os.Rename(filepath.Join(old, "restore.backup"), misnamed))
	server = c.start(1, "--no-bootstrap")
	server.awaitLog("daily was not restored")
	requireNote(exitFailed, "daily was not restored")
	server.kill()

	require.NoError(t, os.Rename(misnamed, placed))
	c.start(1, "--no-bootstrap")
	c.awaitReady(1)
	requireNote(0, "the cluster was restored at .* from a backup of this cluster")
}
