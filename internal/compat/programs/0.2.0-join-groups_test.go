package programs

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Join could refuse a server that opens an additional group only afterwards, and adds itself to it.
func TestServerJoinsFirstAndOpensItsOtherGroupLater(t *testing.T) {
	ctx := begin(t)
	const other = 5
	nodes, all := cluster(t, 1, func() oarlock.StateMachine { return words.New() })
	require.NoError(t, nodes[0].Server().OpenGroup(server.GroupOptions{
		ID: other, StateMachine: words.New(), Founders: []raft.Member{{ID: 1, Address: all[0].Address}},
	}))
	c, err := client.New(client.Options{Servers: []string{all[0].Address}, Group: other})
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()

	o := options(t, 2, words.New())
	joined := running(t)(oarlock.Join(ctx, o, all[0].Address))
	_, err = words.Propose(ctx, c, "a")
	require.NoError(t, err, "the group has kept its majority")

	require.NoError(t, joined.Server().OpenGroup(server.GroupOptions{ID: other, StateMachine: words.New()}))
	add := raft.Change{Kind: raft.ChangeAddVoter, Member: raft.Member{ID: 2, Address: o.Address, Store: joined.Server().Status().Identity.Store}}
	require.Eventually(t, func() bool {
		at, err := c.ChangeMembership(ctx, raft.MembershipChange{Changes: []raft.Change{add}})
		return err == nil && len(at.Membership.Voters) == 2
	}, time.Minute, 50*time.Millisecond)
	require.Eventually(t, func() bool { return len(joined.Status().Problems) == 0 }, time.Minute, 10*time.Millisecond)
}
