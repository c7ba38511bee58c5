package node_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestMisnamedBackupIsReportedAlthoughASingleServerBootstrapsDuringItsStart(t *testing.T) {
	c, nodes := newConfig(t, 1), testcluster.New[*node.Node](t)
	require.NoError(t, c.Format(1))
	file := filepath.Join(c.DataDir(c.Members[0]), "monday.backup.gpg")
	require.NoError(t, os.WriteFile(file, []byte("encrypted"), 0o600))
	reportsOfAStart := func() []string {
		n := nodes.Add(1)(launch.Open(c, 1, node.Options{Machine: kv.New()}))
		defer nodes.Stop(1)
		require.NoError(t, n.WaitReady(t.Context(), 0))
		return n.ReportBackupsAgain()
	}

	reports := reportsOfAStart()
	require.Len(t, reports, 1)
	require.Contains(t, reports[0], file+" was not restored")
	require.Empty(t, reportsOfAStart(), "an operator may keep backups in the directory")
}
