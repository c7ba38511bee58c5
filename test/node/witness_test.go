package oarlock_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/node/rollback"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/monitor"
)

// witnessWithID makes one server a witness without a state machine.
func witnessWithID(id oarlock.ServerID) func(*oarlock.Options) {
	return func(o *oarlock.Options) {
		if o.ID == id {
			o.Witness, o.Machine = true, nil
		}
	}
}

func TestCallsOnAWitnessGoToTheOthersExceptLocalReads(t *testing.T) {
	c := newListedCluster(t, 3)
	c.change = witnessWithID(3)
	c.run(3, 2, 1)
	c.requireOneHistory()
	witness := c.Nodes[3]
	require.Equal(t, "witness", witness.Status().Role)
	require.Empty(t, witness.Status().Problems)
	require.NoError(t, health.Confirm(c.ctx, witness.Server()))
	for _, level := range []oarlock.Consistency{{}, {Level: oarlock.Stale}} {
		err := c.model.Read(c.ctx, witness, func(map[string]int) {}, level)
		require.ErrorIs(t, err, oarlock.ErrBehind)
		require.ErrorContains(t, err, "witness")
		require.NoError(t, c.ctx.Err())
	}
	for _, err := range witness.Feed(c.ctx, 1, feed.Options{}) {
		require.NoError(t, err)
		break
	}
	result, err := witness.Verify(c.ctx)
	require.NoError(t, err)
	require.True(t, result.Agrees())
	metrics, err := monitor.Text(witness.Server())
	require.NoError(t, err)
	require.NotContains(t, string(metrics), "oarlock_finalized")
	require.NoError(t, witness.Leave(c.ctx))
}

func TestWitnessReplacesItsDiskAndBecomesAFullMember(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 3)
	c.change = func(o *oarlock.Options) { o.Witness, o.ReplaceDisk = o.ID == 3, true }
	c.run(1, 2, 3)
	c.requireOneHistory()
	c.Stop(3)
	c.loseDisks(3)
	c.run(3)
	c.requireOneHistory()
	require.Equal(t, "witness", c.Nodes[3].Status().Role)

	c.Stop(1, 2, 3)
	c.change = witnessWithID(1)
	c.run(1, 3)
	c.requireOneHistory()
	require.NoError(t, c.model.Read(c.ctx, c.Nodes[3], func(counts map[string]int) { require.Equal(t, c.count, counts["hello"]) }))
}

func TestWitnessJoinsAClusterThatStartsFromABackup(t *testing.T) {
	c := newListedCluster(t, 2)
	c.change = witnessWithID(2)
	c.Add(1)(oarlock.Create(c.options(1)))
	c.Add(2)(oarlock.Join(c.ctx, c.options(2), c.Address(1)))
	c.requireOneHistory()
	file := filepath.Join(t.TempDir(), "backup")
	_, err := c.Nodes[2].BackupFile(c.ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	testcluster.Wait(t, "the witness knows the last backup", func() bool { return !c.Nodes[2].Server().Status().Groups[0].LastBackup.IsZero() })
	c.Stop(1, 2)
	c.loseDisks(1, 2)

	c.change = func(o *oarlock.Options) { o.Cluster, o.InitialBackup, o.Witness = "restored", file, o.ID == 2 }
	c.run(1, 2)
	c.requireOneHistory()
}

func TestWitnessThatCouldNotWorkWritesNothing(t *testing.T) {
	c := newListedCluster(t, 2)
	c.change = witnessWithID(1)
	_, err := oarlock.Create(c.options(1), c.members...)
	require.ErrorContains(t, err, "give the witness a higher id")
	_, err = oarlock.Run(c.ctx, c.options(1))
	require.ErrorContains(t, err, "give the witness a higher id")
	_, err = oarlock.Restore(c.options(1), "backup")
	require.ErrorContains(t, err, "a witness cannot restore")
	c.run(1)
	c.change = func(o *oarlock.Options) {
		o.Witness, o.OpenGroups = true, func(func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error { return nil }
	}
	_, err = oarlock.Create(c.options(2), c.members...)
	require.ErrorContains(t, err, "cannot open further groups")
	_, err = oarlock.Join(c.ctx, c.options(2), c.Address(1))
	require.ErrorContains(t, err, "cannot open further groups")
	c.change = func(o *oarlock.Options) { o.Witness, o.Settings["member.2.spare"] = true, "true" }
	_, err = oarlock.Run(c.ctx, c.options(2), c.members...)
	require.ErrorContains(t, err, "cannot be a spare")
	require.NoDirExists(t, c.Dir(2))

	c.change = witnessWithID(1)
	c.run(2)
	require.ErrorContains(t, c.Nodes[1].WaitReady(c.ctx), "give the witness a higher id")
	require.NoDirExists(t, c.Dir(1))
}

func TestWitnessJoinsNoClusterWithASecondGroup(t *testing.T) {
	c := newListedCluster(t, 2)
	first := c.options(1)
	first.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
		return open(7, &counter{}, 1)
	}
	c.Add(1)(oarlock.Create(first))
	c.change = witnessWithID(2)
	_, err := oarlock.Join(c.ctx, c.options(2), c.Address(1))
	require.ErrorContains(t, err, "server 2 is a witness, but the cluster has several groups")
	require.Len(t, c.Nodes[1].Status().Members, 1)
}

func TestRollbackDoesNotTakeAWitnessForAnAbsentServer(t *testing.T) {
	c := newListedCluster(t, 3)
	c.change = witnessWithID(3)
	c.run(1, 2, 3)
	c.requireOneHistory()
	file, saved := filepath.Join(t.TempDir(), "backup"), c.count
	_, err := c.Nodes[1].BackupFile(c.ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	c.requireOneHistory()

	r := rollback.Rolling{Client: c.Nodes[1].Client(), WholeCluster: true, Notice: func(message string) { t.Error(message) }}
	_, err = r.ToPath(c.ctx, file)
	require.NoError(t, err)
	c.count = saved
	c.requireOneHistory()
}
