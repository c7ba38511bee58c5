//go:build unix

package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestDeletedStoreStopsARolloutAndCanBeSaved(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	for _, kind := range []string{config.LogSegments, config.LogPebble} {
		c := formatSingleServer(t, kind)
		s, err := c.OpenServer(1, kv.New(), nil)
		require.NoError(t, err)
		t.Cleanup(func() { t.Log("closing a deleted store:", s.Close()) })
		file := filepath.Join(filepath.Dir(filepath.Dir(c.DataDir(c.Members[0]))), "cluster.toml")
		oarlock(t, "kv", "put", "--config", file, "key", "value").succeeds(t)
		require.NoError(t, os.RemoveAll(c.DataDir(c.Members[0])))
		testcluster.Wait(t, "the server notices the deletion", func() bool { return s.Status().Groups[0].StoreDeleted })

		oarlock(t, "member", "wait", file).fails(t, exitFailed, "runs on deleted files")
		require.Contains(t, oarlock(t, "status", file).stderr, "server 1 runs on deleted files")
		saved := filepath.Join(t.TempDir(), "saved.backup")
		oarlock(t, "backup", file, saved, "--history").succeeds(t)
		oarlock(t, "backup", "--check", saved).succeeds(t)
	}
}
