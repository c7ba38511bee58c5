package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
)

func votersOf(ids ...byte) (all []raft.Member) {
	for _, id := range ids {
		all = append(all, raft.Member{ID: raft.ServerID(id), Store: raft.StoreID{id}})
	}
	return all
}

// newFollower returns server 1 of a bootstrapped three-server group, with an empty log.
func newFollower(t *testing.T) *Replica {
	log := memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 1, Store: raft.StoreID{1}})
	bootstrap := raft.Birth{Membership: raft.Membership{Voters: votersOf(1, 2, 3)}, Complete: true}
	require.NoError(t, log.Save([]persistentlog.Update{{Group: 1, Birth: &bootstrap, Hard: &raft.HardState{Term: 1}}}))
	shared, err := NewShared(Config{Log: log, Snapshots: stub{}, Transport: stub{}})
	require.NoError(t, err)
	r, err := New(shared, GroupOptions{ID: 1, StateMachine: stub{}, Founders: votersOf(1, 2, 3)}, time.Hour)
	require.NoError(t, err)
	return r
}

func membershipBlock(index raft.Index, term raft.Term, m raft.Membership, chain uint64) raft.Block {
	buf := raft.AppendEntry(make([]byte, raft.BlockHeaderSize), wire.AppendMembership(nil, m))
	return raft.NewBlock(raft.BlockMeta{Group: 1, First: index, Count: 1, Term: term, Kind: raft.KindMembership, Chain: chain}, buf)
}

// receiveBlocks runs one turn in which the replica receives blocks from a leader.
func (r *Replica) receiveBlocks(t *testing.T, from byte, term, prevTerm raft.Term, commit raft.Index, blocks ...raft.Block) {
	first, next := blocks[0].First(), blocks[len(blocks)-1].Next()
	r.Turn(time.Hour, &Inputs{Messages: []raft.Message{{
		Type: raft.MessageAppendRequest, Group: 1, From: raft.ServerID(from), FromStore: raft.StoreID{from}, To: 1, Term: term,
		PrevIndex: first - 1, PrevTerm: prevTerm, First: first, Next: next, Blocks: blocks, Commit: commit, Round: 1,
	}}})
	require.NoError(t, r.Err())
}

func TestTruncatedMembershipIsNotReportedAsCommitted(t *testing.T) {
	r := newFollower(t)
	one := membershipBlock(1, 1, raft.Membership{Voters: votersOf(1, 2, 3), Learners: votersOf(4)}, 0)
	two := membershipBlock(2, 1, raft.Membership{Voters: votersOf(1, 2, 3), Learners: votersOf(5)}, one.ChainAfter())
	r.receiveBlocks(t, 2, 1, 0, 1, one, two)
	require.EqualValues(t, 1, r.CommittedMembership().Index)

	// A new leader replaces entry 2 and appends another membership, both in the same turn.
	other := makeBlock(2, 1, 2, one.ChainAfter())
	three := membershipBlock(3, 2, raft.Membership{Voters: votersOf(1, 2, 3), Learners: votersOf(6)}, other.ChainAfter())
	r.receiveBlocks(t, 3, 2, 1, 2, other, three)
	require.EqualValues(t, 1, r.CommittedMembership().Index)
	r.receiveBlocks(t, 3, 2, 2, 3, makeBlock(4, 1, 2, three.ChainAfter()))
	require.EqualValues(t, 3, r.CommittedMembership().Index)
}

// A lagging follower receives two memberships in one message, and only the first is committed.
func TestCommittedMembershipIgnoresALaterUncommittedOne(t *testing.T) {
	r := newFollower(t)
	one := membershipBlock(1, 1, raft.Membership{Voters: votersOf(1, 2, 4), Outgoing: votersOf(1, 2, 3), WantedVoters: votersOf(1, 2, 4)}, 0)
	two := membershipBlock(2, 1, raft.Membership{Voters: votersOf(1, 2, 4)}, one.ChainAfter())
	r.receiveBlocks(t, 2, 1, 0, 1, one, two)
	require.EqualValues(t, 1, r.CommittedMembership().Index)
}

func TestMovingServerKeepsBothAddressesUntilTheChangeCommits(t *testing.T) {
	r := newFollower(t)
	at := func(address string) raft.Membership {
		m := raft.Membership{Voters: votersOf(1, 2, 3)}
		m.Voters[1].Address = address
		return m
	}
	addresses := func() (all []string) {
		for _, m := range r.peerAddresses() {
			if m.ID == 2 {
				all = append(all, m.Address)
			}
		}
		return all
	}
	one := membershipBlock(1, 1, at("old"), 0)
	r.receiveBlocks(t, 2, 1, 0, 1, one)
	require.Equal(t, []string{"old"}, addresses())
	r.receiveBlocks(t, 2, 1, 1, 1, membershipBlock(2, 1, at("new"), one.ChainAfter()))
	require.Equal(t, []string{"new", "old"}, addresses())
	other := makeBlock(2, 1, 2, one.ChainAfter())
	r.receiveBlocks(t, 3, 2, 1, 1, other)
	require.Equal(t, []string{"old"}, addresses(), "a truncation gives it back")
	two := membershipBlock(3, 2, at("new"), other.ChainAfter())
	r.receiveBlocks(t, 3, 2, 2, 2, two)
	require.Equal(t, []string{"new", "old"}, addresses())
	r.receiveBlocks(t, 3, 2, 2, 3, makeBlock(4, 1, 2, two.ChainAfter()))
	require.Equal(t, []string{"new"}, addresses())
}
