package servertest_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// startWithOneShard returns five servers with a shard that has executed "a", and two of its servers other than server 1.
func startWithOneShard(t *testing.T) (h *shardCluster, group raft.GroupID, majority []raft.ServerID) {
	h = startShardCluster(t, 5)
	h.write(h.create("users", 1).Shard(0), "a", "1")
	require.NoError(t, h.Settle(h.ctx))
	info := h.info()
	return h, info.Group, slices.DeleteFunc(info.Servers, func(id raft.ServerID) bool { return id == 1 })[:2]
}

// each calls a method of the cluster for some servers, and gives the catalog the time to notice.
func (h *shardCluster) each(do func(raft.ServerID) error, servers []raft.ServerID) {
	for _, id := range servers {
		require.NoError(h.t, do(id))
	}
	time.Sleep(6 * time.Second)
}

func TestRecoveryIsRefusedIfTheMajorityReturnsBeforeItIsConfirmed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h, group, lost := startWithOneShard(t)
		h.each(h.Crash, lost)
		_, err := h.Client().RecoverShard(h.ctx, group, client.RecoverOptions{Empty: true, Confirm: func(client.Recovery) error {
			h.each(h.Start, lost)
			h.write(h.open(h.Client(), "users").Shard(0), "a", "2")
			return nil
		}})
		require.ErrorContains(t, err, "has not lost its majority")
		h.write(h.open(h.Client(), "users").Shard(0), "a", "3")
	})
}

func TestRepeatedRecoveryDoesNotStopAGroupThatWasPublishedMeanwhile(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h, group, lost := startWithOneShard(t)
		h.each(h.Crash, lost)
		do := func(c catalog.Command) error { return catalog.Do(h.ctx, h.Client().Group(catalog.Group), c) }
		require.NoError(t, do(catalog.Command{Recover: &catalog.Recover{Group: group, Server: 1}}))
		_, err := h.Client().RecoverShard(h.ctx, group, client.RecoverOptions{Empty: true, Confirm: func(client.Recovery) error {
			time.Sleep(time.Second)
			require.NoError(t, do(catalog.Command{Publish: group + 1}))
			h.write(h.open(h.Client(), "users").Shard(0), "b", "1")
			return nil
		}})
		require.ErrorIs(t, err, client.ErrPlacement)
		late := catalog.Recover{Group: group + 1, Server: 1, Again: true}
		require.ErrorIs(t, do(catalog.Command{Recover: &late}), client.ErrPlacement)
		h.write(h.open(h.Client(), "users").Shard(0), "b", "2")
	})
}

// The catalog forgets that a removed server holds a group, and then drops the record of a group that is discarded.
func TestServersThatAreAddedBackStopAGroupThatWasReplaced(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h, group, lost := startWithOneShard(t)
		idle, _ := h.connect(client.Options{})
		outdated := h.open(idle, "users")
		at, err := h.Client().Members(h.ctx)
		require.NoError(t, err)
		var remove, add raft.MembershipChange
		for _, id := range lost {
			m, _ := at.Membership.Member(id)
			remove.Changes = append(remove.Changes, raft.Change{Kind: raft.ChangeRemove, Member: raft.Member{ID: id}})
			add.Changes = append(add.Changes, raft.Change{Kind: raft.ChangeAddVoter, Member: m})
		}
		h.each(h.Stop, lost)
		_, err = h.Client().RecoverShard(h.ctx, group, client.RecoverOptions{})
		require.NoError(t, err)
		h.write(h.open(h.Client(), "users").Shard(0), "a", "2")
		_, err = h.Client().ChangeMembership(h.ctx, remove)
		require.NoError(t, err)
		require.NoError(t, h.Client().DiscardGroup(h.ctx, group))
		time.Sleep(time.Second)

		h.each(h.Start, lost)
		_, err = h.Client().ChangeMembership(h.ctx, add)
		require.NoError(t, err)
		time.Sleep(6 * time.Second)
		h.write(outdated.Shard(0), "a", "3")
	})
}
