package main

import (
	"errors"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

func TestRepairKeepsAContradictedLogOnlyAfterAConfirmation(t *testing.T) {
	t.Parallel()
	c := startedCluster(t, 1)
	oarlock(t, "kv", "put", "--config", c.path, "key", "kept").succeeds(t)
	keepLog := []string{"repair", c.path, "1", "--keep-log", "--confirm", c.conf.Cluster.String()}
	oarlock(t, keepLog...).fails(t, exitFailed)
	c.stop()
	oarlock(t, keepLog...).fails(t, exitFailed, "has no record of a contradiction")

	dir := datadir.Dir(c.dataDir(1))
	stores, err := dir.StoreIDs()
	require.NoError(t, err)
	record, err := wire.EncodeClientValue(contradiction.Record{Store: stores[0], Leader: 2, Index: 2})
	require.NoError(t, err)
	files, err := persistentlog.OpenFiles(dir.Snapshots(), persistentlog.FilesOptions{})
	require.NoError(t, err)
	require.NoError(t, errors.Join(files.WriteRecord(raft.DefaultGroup, contradiction.RecordName, record), files.Close()))

	oarlock(t, "repair", c.path, "1", "--keep-log", "--confirm", "another").fails(t, exitUsage, "nothing was changed")
	oarlock(t, "repair", c.path, "1", "--confirm", "another").fails(t, exitUsage, "--confirm needs --keep-log")
	copied := t.TempDir()
	require.NoError(t, os.Symlink(c.path, datadir.Dir(copied).ClusterFile()))
	oarlock(t, "repair", copied, "1", "--keep-log").fails(t, exitUsage, "the data directory of server 1 is")
	require.Contains(t, oarlock(t, keepLog...).succeeds(t), "server 1 keeps its log")
	c.start(1)
	require.Contains(t, oarlock(t, "kv", "get", "--config", c.path, "key").succeeds(t), "kept")
}
