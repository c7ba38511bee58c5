package programs

import (
	"context"
	"io"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// clusterWithSecondGroup also returns a client of group 2, in which the word "second" has been counted once.
func clusterWithSecondGroup(ctx context.Context, t *testing.T, size int) ([]*oarlock.Node, *client.Client) {
	nodes, all := cluster(t, size, words.New)
	var founders []raft.Member
	var addresses []string
	for _, o := range all {
		founders, addresses = append(founders, raft.Member{ID: o.ID, Address: o.Address}), append(addresses, o.Address)
	}
	for _, n := range nodes {
		require.NoError(t, n.Server().OpenGroup(server.GroupOptions{ID: 2, StateMachine: words.New(), Founders: founders}))
	}
	second, err := client.New(client.Options{Servers: addresses, Group: 2})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, second.Close()) })
	_, err = words.Propose(ctx, second, "second")
	require.NoError(t, err)
	return nodes, second
}

// Since 0.3.0, Node.Backup writes all groups, in a new format.
func TestBackupOfANodeWithASecondGroupIsCheckedAndRestored(t *testing.T) {
	ctx := begin(t)
	nodes, _ := clusterWithSecondGroup(ctx, t, 1)
	count(ctx, t, nodes[0], "kept")
	file := filepath.Join(t.TempDir(), "backup")
	require.NoError(t, backup.CreateFile(file, func(to io.Writer) error {
		_, err := nodes[0].Backup(ctx, to)
		return err
	}))
	_, err := backup.CheckFile(file)
	require.NoError(t, err)

	o := options(t, 1, words.New())
	o.Cluster = "restored"
	require.Equal(t, 2, count(ctx, t, running(t)(oarlock.Restore(o, file)), "kept"))
}
