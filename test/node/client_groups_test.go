package oarlock_test

import (
	"bytes"
	"io"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// clientOfTwoGroups starts a server with the groups 1 and 7, and returns a client that has chosen neither.
func clientOfTwoGroups(t *testing.T) *client.Client {
	o := testOptions(t, t.TempDir(), 1, freeAddress(t), &counter{})
	o.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
		return open(7, &counter{}, 1)
	}
	node, err := oarlock.Create(o)
	require.NoError(t, err)
	closeAtCleanup(t, node)
	for _, group := range []raft.GroupID{1, 7} {
		require.NoError(t, node.Client().Group(group).Barrier(testcluster.Context(t)))
	}
	return node.Client()
}

func TestClientBacksUpEveryGroupUnlessOneIsChosen(t *testing.T) {
	t.Parallel()
	ctx, c := testcluster.Context(t), clientOfTwoGroups(t)
	groupsOf := func(info backup.Info, err error) (groups []raft.GroupID) {
		require.NoError(t, err)
		for _, part := range info.Parts {
			groups = append(groups, part.Snapshot.Group)
		}
		return groups
	}
	both := []raft.GroupID{1, 7}
	require.Equal(t, both, groupsOf(c.Backup(ctx, io.Discard, client.BackupOptions{})))
	require.Equal(t, both, groupsOf(c.BackupFile(ctx, filepath.Join(t.TempDir(), "backup"), client.BackupOptions{})))

	for _, group := range both {
		var file bytes.Buffer
		info, err := c.Group(group).Backup(ctx, &file, client.BackupOptions{})
		require.NoError(t, err)
		require.Equal(t, group, info.Snapshot.Group)
		_, err = backup.NewReader(&file)
		require.NoError(t, err, "the backup of one group is not a set")
	}
}

func TestClientUpgradesEveryGroupUnlessOneIsChosen(t *testing.T) {
	t.Parallel()
	ctx, c := testcluster.Context(t), clientOfTwoGroups(t)
	isHeld := func(through *client.Client, action client.UpgradeAction) bool {
		status, err := through.Upgrade(ctx, action)
		require.NoError(t, err)
		return status.Held
	}
	require.True(t, isHeld(c, client.UpgradeHold))
	require.True(t, isHeld(c.Group(7), client.UpgradeShow))

	require.False(t, isHeld(c.Group(7), client.UpgradeRelease))
	require.True(t, isHeld(c.Group(1), client.UpgradeShow))
	require.False(t, isHeld(c, client.UpgradeShow), "one group is not held")
}

func TestClientSavesStatesOnlyForAChosenGroup(t *testing.T) {
	t.Parallel()
	ctx, c := testcluster.Context(t), clientOfTwoGroups(t)
	_, _, err := c.SaveStates(ctx, t.TempDir())
	require.ErrorIs(t, err, client.ErrSeveralGroups)
	_, err = c.Check(ctx, client.CheckSave)
	require.ErrorIs(t, err, client.ErrSeveralGroups)

	_, files, err := c.Group(7).SaveStates(ctx, t.TempDir())
	require.NoError(t, err)
	require.Contains(t, files[1], "group-7-")
}

func TestClientCheckFindsADifferenceInAShard(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 3, func(o *oarlock.Options) {
		isWrong := o.ID == 3
		model := oarlock.NewModel(map[string]int{}, func(counts map[string]int, _ oarlock.Entry, word string) (int, error) {
			if !isWrong {
				counts[word]++
			}
			return 0, nil
		})
		o.Kinds["words"] = oarlock.Kind{New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return model.New(), nil }}
	})
	_, err := c.words.Propose(c.ctx, c.create("words", 1).Shard(0), "word")
	require.NoError(t, err)
	check := func(through *client.Client, isExpected func(client.CheckResult) bool) {
		testcluster.Wait(t, "a check has the expected result", func() bool {
			result, err := through.Check(c.ctx, client.CheckNow)
			return err == nil && isExpected(result)
		})
	}
	check(c.Any().Client(), func(r client.CheckResult) bool { return len(r.Differences) > 0 && !r.Agrees() })
	check(c.Any().Client().Group(1), func(r client.CheckResult) bool { return r.Agrees() })
}
