package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
)

func TestServerCommandsUseSysexitsForUsageErrors(t *testing.T) {
	t.Parallel()
	usage := func(err error) error { return fmt.Errorf("server 1: %w", withCode(exitUsage, err)) }
	for _, c := range []struct {
		err           error
		server, other int
	}{
		{errors.New("the port is taken"), exitFailed, exitFailed},
		{withCode(exitStorage, errors.New("damaged")), exitStorage, exitStorage},
		{usage(errors.New("a flag")), exitServerUsage, exitUsage},
		{usage(&config.Error{Text: "a key"}), exitServerConfig, exitUsage},
		{usage(&fs.PathError{Op: "open", Path: "cluster.toml", Err: fs.ErrNotExist}), exitServerConfig, exitUsage},
		{usage(persistentlog.ErrNotFormatted), exitServerConfig, exitUsage},
		{usage(persistentlog.ErrFormatVersion), exitServerConfig, exitUsage},
		{usage(fs.ErrPermission), exitServerConfig, exitUsage},
	} {
		require.Equal(t, c.server, exitStatus("oarlock node", c.err), "%v", c.err)
		require.Equal(t, c.server, exitStatus("oarlock cluster", c.err), "%v", c.err)
		require.Equal(t, c.other, exitStatus("oarlock status", c.err), "%v", c.err)
	}
}

// The server cannot start until an operator corrects the permissions, so its exit status must tell the supervisor not
// to restart it.
func TestWorldWritableDirectoryExitsWithTheConfigStatus(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	if runtime.GOOS == "windows" {
		t.Skip("permissions are Unix's")
	}
	c := newTestCluster(t, 1)
	oarlock(t, "init", c.path).succeeds(t)
	require.NoError(t, os.Chmod(filepath.Join(c.dataDir(1), "log"), 0o777))
	oarlock(t, "node", c.path, "1").fails(t, exitServerConfig, "every user can write to it", "chmod -R go-rwx")
}

// Some exit statuses tell a supervisor not to restart the server. A crash must not exit with one of them.
func TestCrashAndBadConfigHaveDifferentExitStatuses(t *testing.T) {
	slowtest.Mark(t)
	if runtime.GOOS == "windows" {
		t.Skip("SIGQUIT is how the Go runtime is made to crash here")
	}
	t.Parallel()
	c := startedCluster(t, 1)
	n := c.nodes[1]
	require.NoError(t, n.cmd.Process.Signal(syscall.SIGQUIT))
	crashed := n.awaitExit()
	require.NotContains(t, []int{0, exitFailed, exitStorage, exitServerUsage, exitServerConfig}, crashed)
	for _, wrong := range []struct {
		code int
		args []string
	}{
		{exitServerUsage, []string{"node", c.path}},
		{exitServerUsage, []string{"node", c.path, "1", "--bogus"}},
		{exitServerUsage, []string{"cluster", c.path, "4"}},
		{exitServerConfig, []string{"node", c.path, "7"}},
		{exitServerConfig, []string{"node", filepath.Join(t.TempDir(), "none.toml"), "1"}},
	} {
		oarlock(t, wrong.args...).fails(t, wrong.code)
	}
}
