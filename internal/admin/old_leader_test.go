package admin_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func TestUpgradeStatusListsTheOldServersUnderAnOldLeader(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var members raft.MembershipAt
		for id := range byte(4) {
			members.Membership.Voters = append(members.Membership.Voters, raft.Member{ID: raft.ServerID(id + 1), Store: raft.StoreID{id + 1}, Address: string('a' + id)})
		}
		leads := func(g *wire.ClientGroup) { g.Role, g.Membership = "leader", wire.ClientMembershipOf(members) }
		upgraded := func(g *wire.ClientGroup) { g.Upgrade = &wire.UpgradeStatus{Version: 1, VersionMax: 1} }
		c := backupClient(t, &fakeBackupServer{id: 1, leader: 1, editStatus: leads},
			&fakeBackupServer{id: 2, leader: 1, editStatus: upgraded}, &fakeBackupServer{id: 3, leader: 1})
		status, err := c.Upgrade(t.Context(), client.UpgradeShow)
		require.NoError(t, err)
		require.False(t, status.Finalized || status.CanFinalize)
		require.Regexp(t, `^\[{1 it runs oarlock 0.2.0[^}]*} {3 it runs oarlock 0.2.0[^}]*} {4 it does not answer`, status.Blockers)
	})
}
