package oarlock_test

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func TestSpareJoinsEveryGroupAsALearnerAndKeepsItsMark(t *testing.T) {
	t.Parallel()
	ctx, c := testcluster.Context(t), testcluster.New[*oarlock.Node](t)
	options := func(id oarlock.ServerID) oarlock.Options {
		o := clusterOptions(t, c, id, &counter{})
		o.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
			return open(7, &counter{}, 1)
		}
		return o
	}
	first := c.Add(1)(oarlock.Create(options(1)))
	o := options(2)
	o.Settings["member.2.spare"], o.Tags = "true", map[string]string{"spare": "no", "mark": "witness"}
	c.Add(2)(oarlock.Join(ctx, o, c.Address(1)))
	c.Stop(2)
	spare := c.Add(2)(oarlock.Join(ctx, options(2), c.Address(1)))

	for _, group := range []raft.GroupID{1, 7} {
		at, err := first.Server().Members(ctx, group)
		require.NoError(t, err)
		require.Len(t, at.Membership.Learners, 1, "group %d", group)
	}
	testcluster.Retry(t, "the spare is ready", func() error {
		if st, _ := first.Server().GroupStatus(raft.DefaultGroup); st.SparesReady != 1 {
			return fmt.Errorf("%+v", st.GroupDetails)
		}
		return nil
	})
	require.NoError(t, spare.WaitReady(ctx))
	for _, n := range []*oarlock.Node{first, spare} {
		require.Equal(t, oarlock.Profile{Tags: o.Tags, Mark: server.MarkSpare}, n.Status().Profiles[2])
	}
}

func markSpares(ids ...oarlock.ServerID) func(*oarlock.Options) {
	return func(o *oarlock.Options) {
		for _, id := range ids {
			o.Settings[fmt.Sprintf("member.%d.spare", id)] = "true"
		}
	}
}

// requireOnlyLearner requires that the cluster has all listed servers, and that all but one vote.
func (c *listedCluster) requireOnlyLearner(id oarlock.ServerID) {
	c.t.Helper()
	at, err := c.Any().Client().Members(c.ctx)
	require.NoError(c.t, err)
	require.Len(c.t, at.Membership.Voters, len(c.members)-1)
	require.Len(c.t, at.Membership.Learners, 1)
	require.Equal(c.t, id, at.Membership.Learners[0].ID)
}

func TestListedSpareNeitherBootstrapsNorRestores(t *testing.T) {
	c := newListedCluster(t, 2)
	c.change = markSpares(1)
	c.run(1, 2)
	c.requireOneHistory()
	c.requireOnlyLearner(1)
	file := filepath.Join(t.TempDir(), "backup")
	_, err := c.Any().BackupFile(c.ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	c.Stop(1, 2)
	c.loseDisks(1, 2)

	c.change = func(o *oarlock.Options) {
		o.Cluster, o.InitialBackup = "restored", file
		markSpares(1)(o)
	}
	c.run(1, 2)
	c.requireOneHistory()
	c.requireOnlyLearner(1)
}

func TestListBeginsNoClusterUnlessAllAgreeOnTheSpares(t *testing.T) {
	c := newListedCluster(t, 2)
	c.run(1)
	c.change = markSpares(1, 2)
	c.run(2)
	c.requireWaiting(1, "does not agree on which servers are spares")
	c.Stop(1)
	c.run(1)
	c.requireWaiting(1, "all listed servers are spares")
}
