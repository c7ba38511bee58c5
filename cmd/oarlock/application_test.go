package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine/kv"
)

// shopMachine is another application that happens to understand the key-value commands.
type shopMachine struct{ *kv.Machine }

func (shopMachine) Application() (name, version string) { return "shop", "3" }

func TestCommandsRespectAnotherApplication(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	oarlock(t, "init", c.path).succeeds(t)
	s, err := c.conf.OpenServer(1, shopMachine{kv.New()}, nil)
	require.NoError(t, err)
	oarlock(t, "kv", "-c", c.path, "--any-application", "put", "a", "1").succeeds(t)
	oarlock(t, "kv", "-c", c.path, "put", "a", "2").fails(t, exitUsage, `the application "shop"`, "--any-application")
	eventually(t, "the name is recorded", func() error {
		if localApplication(c.path) == nil {
			return os.ErrNotExist
		}
		return nil
	})
	require.NoError(t, s.Close())
	oarlock(t, "node", c.path, "1").fails(t, exitServerConfig, `the application "shop"`, "oarlock kv")
	require.NotContains(t, startAdvice("the server", c.path, 1), "oarlock node")

	file := filepath.Join(t.TempDir(), "backup")
	oarlock(t, "recover", c.dataDir(1), "--to", file, "--confirm", c.conf.Cluster.String()).succeeds(t)
	require.Contains(t, oarlock(t, "backup", "--check", file).succeeds(t), "shop, version 3")
}
