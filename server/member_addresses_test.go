package server_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// requireImpossibleChange checks that a change and its dry run both fail with ErrChangeImpossible and the same message.
// It returns that message.
func requireImpossibleChange(t *testing.T, leader *member, change raft.MembershipChange) string {
	t.Helper()
	_, err := leader.server.ChangeMembership(t.Context(), group, change)
	require.ErrorIs(t, err, server.ErrChangeImpossible)
	plan, planned := leader.server.PlanMembership(t.Context(), group, change)
	require.NoError(t, planned)
	require.ErrorIs(t, plan.Refused, server.ErrChangeImpossible)
	require.EqualError(t, plan.Refused, err.Error())
	return err.Error()
}

func TestChangeWithAnUnusableAddressIsRefused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		own := leader.asMember()
		newMember := func(address string) raft.Member {
			return raft.Member{ID: 9, Store: raft.StoreID{9}, Address: address}
		}
		for _, scenario := range []struct {
			kind   raft.ChangeKind
			member raft.Member
			says   string
		}{
			{raft.ChangeAddVoter, newMember(""), `add voter server 9 at "": memnet: "" is not an address of this network`},
			{raft.ChangeAddLearner, newMember(""), `add learner server 9 at "": memnet`},
			{raft.ChangeAddVoter, newMember("elsewhere"), `add voter server 9 at "elsewhere": memnet`},
			{raft.ChangeAddVoter, newMember(own.Address), fmt.Sprintf(`add voter server 9 at %q: this is the address of server %d`, own.Address, own.ID)},
			{raft.ChangeAddress, raft.Member{ID: own.ID}, fmt.Sprintf(`change the address of server %d at ""`, own.ID)},
			{raft.ChangeAddress, raft.Member{ID: own.ID%3 + 1, Address: own.Address}, fmt.Sprintf("this is the address of server %d", own.ID)},
			{raft.ChangeReplace, raft.Member{ID: own.ID%3 + 1, Store: raft.StoreID{9}, Address: own.Address}, fmt.Sprintf("this is the address of server %d", own.ID)},
		} {
			for _, forced := range []bool{false, true} {
				text := requireImpossibleChange(t, leader, raft.MembershipChange{Changes: []raft.Change{{Kind: scenario.kind, Member: scenario.member}}, Forced: forced})
				require.Contains(t, text, scenario.says)
				require.Contains(t, text, "use the ", "the way out")
			}
		}
		at, err := leader.server.Members(t.Context(), group)
		require.NoError(t, err)
		require.Zero(t, at.Index)

		// A follower redirects the request without checking it. Two servers may swap their addresses.
		_, err = c.others(leader)[0].server.ChangeMembership(t.Context(), group, raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddress, Member: raft.Member{ID: 1}}}})
		require.ErrorIs(t, err, server.ErrNotLeader)
		changed := c.mustChange(
			raft.Change{Kind: raft.ChangeAddress, Member: raft.Member{ID: 1, Address: memnet.Address(2)}},
			raft.Change{Kind: raft.ChangeAddress, Member: raft.Member{ID: 2, Address: memnet.Address(1)}},
		)
		require.Equal(t, memnet.Address(2), changed.Voters[0].Address)
	})
}

// uncheckedTransport hides the AddressChecker of a transport, so that every address is accepted.
type uncheckedTransport struct{ transport.Transport }

// A group created by an older version may have members without addresses. The servers must still find each other and
// redirect clients, and such members must not block changes to other members.
func TestMembersWithoutAddressesAreReachedThroughTheConfiguration(t *testing.T) {
	for _, by := range []string{"founders", "addresses"} {
		t.Run(by, func(t *testing.T) { inBubble(t, func(t *testing.T) { checkMembersWithoutAddresses(t, by) }) })
	}
}

func checkMembersWithoutAddresses(t *testing.T, by string) {
	c := newCluster(t, 3, func(c *cluster) {
		c.options = func(o *server.Options) { o.Transport = uncheckedTransport{o.Transport} }
	}).start()
	var none []raft.Change
	for _, m := range c.members {
		none = append(none, raft.Change{Kind: raft.ChangeAddress, Member: raft.Member{ID: m.id}})
	}
	c.mustChange(none...)
	c.propose("before")
	c.awaitSameState()
	for k, m := range c.members {
		m.crash(uint64(k))
	}
	addresses := make(map[raft.ServerID]string)
	for _, m := range c.members {
		addresses[m.id] = memnet.Address(m.id)
	}
	c.options = func(o *server.Options) {
		identity, err := o.Log.Identity()
		require.NoError(t, err)
		local := transport.Local{Cluster: identity.Cluster, Server: identity.Server, Store: identity.Store, Run: raft.RunID(identity.Server) << 40}
		local.Address = memnet.Address(identity.Server) // the server is reachable only at this address
		o.Transport = c.net.Transport(local)
		if by == "addresses" {
			o.Group.Founders, o.Addresses = nil, addresses
		}
	}
	c.start()
	c.propose("after")
	c.awaitSameState()
	leader := c.leader()
	var hint *server.NotLeaderError
	require.Eventually(t, func() bool {
		_, err := c.others(leader)[0].server.Propose(t.Context(), group, nil)
		return errors.As(err, &hint)
	}, time.Minute, time.Millisecond)
	require.Equal(t, server.NotLeaderError{Leader: leader.id, Address: memnet.Address(leader.id)}, *hint)

	four := c.addEmptyMember(4, raft.StoreID{4})
	four.joins = true
	book := c.options
	c.options = func(o *server.Options) {
		book(o)
		o.Transport = &addressBook{o.Transport, []raft.Member{leader.asMember()}}
		o.Group.Founders = nil
	}
	four.start()
	require.Equal(t, []raft.ServerID{1, 2, 3, 4}, memberIDs(c.mustChange(addVoter(four)).Voters))
	fixed := c.mustChange(raft.Change{Kind: raft.ChangeAddress, Member: c.members[0].asMember()})
	require.Equal(t, memnet.Address(1), fixed.Voters[0].Address)
}

// All servers restart at new addresses. Their configuration has the new addresses, but the membership still has the old
// ones.
func TestServersThatHaveAllMovedFindEachOther(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		c.awaitSameState()
		addresses := make(map[raft.ServerID]string)
		for k, m := range c.members {
			m.crash(uint64(k))
			addresses[m.id] = memnet.Address(m.id + 10)
		}
		c.options = func(o *server.Options) {
			identity, err := o.Log.Identity()
			require.NoError(t, err)
			o.Transport = c.net.Transport(transport.Local{
				Cluster: identity.Cluster, Server: identity.Server, Store: identity.Store, Run: raft.RunID(identity.Server) << 40,
				Address: addresses[identity.Server], // the server is reachable only at this address
			})
			o.Group.Founders, o.Addresses = nil, addresses
		}
		c.start()
		c.propose("after")
		c.awaitSameState()
		leader := c.leader()
		require.Equal(t, memnet.Address(leader.id), leader.status().Membership.Voters[leader.id-1].Address, "the membership still has the old address")
		var hint *server.NotLeaderError
		require.Eventually(t, func() bool {
			_, err := c.others(leader)[0].server.Propose(t.Context(), group, nil)
			return errors.As(err, &hint)
		}, time.Minute, time.Millisecond)
		require.Equal(t, leader.id, hint.Leader)
	})
}
