package main

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

func TestRecoverUsesAQuarantinedServerOnlyOnRequest(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	oarlock(t, "init", c.path).succeeds(t)
	var servers []*config.Server
	for i, machine := range []*clockCounter{{state: [2]uint64{0, 1}}, {}, {}} {
		s, err := c.conf.OpenServer(raft.ServerID(i+1), machine, nil)
		require.NoError(t, err)
		servers = append(servers, s)
	}
	eventually(t, "server 1 is quarantined", func() error {
		oarlock(t, "verify", c.path)
		if g, err := c.group(1); err != nil || !g.Checks.Quarantined {
			return errors.Join(err, errors.New("it is not"))
		}
		return nil
	})
	// A check that saves states passes through the apply queue after the write of the quarantine's record.
	oarlock(t, "state", "save", c.path, "--dir", t.TempDir()).succeeds(t)
	for _, s := range servers {
		require.NoError(t, s.CloseNow())
	}

	file := filepath.Join(t.TempDir(), "backup")
	recoverTo := []string{"recover", "--to", file, "--confirm", c.conf.Cluster.String(), c.dataDir(1)}
	oarlock(t, recoverTo...).fails(t, exitFailed, "its state differed from the majority's", "--use 1")
	require.NoFileExists(t, file)
	require.Contains(t, oarlock(t, append(recoverTo, c.dataDir(2), c.dataDir(3))...).succeeds(t), "quarantined: its state may be wrong")
	require.Contains(t, oarlock(t, append(recoverTo, "--use", "1")...).succeeds(t), "wrote a backup of server 1")
}
