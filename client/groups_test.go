package client_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// groupPlacement says which groups a server has besides the default group, and whether clients can reach the server.
type groupPlacement struct {
	open, unopened []raft.GroupID
	refuses, hangs bool
	machine        statemachine.StateMachine // of the default group; nil means a key-value store
}

// startPlacedServers starts one server for each placement, with ids from 1. All are members of the default group. The
// result dials them.
func startPlacedServers(t *testing.T, placements []groupPlacement) func(context.Context, string) (net.Conn, error) {
	network := memnet.New(1)
	var members []raft.Member
	for i := range placements {
		members = append(members, raft.Member{ID: raft.ServerID(i + 1), Address: memnet.Address(raft.ServerID(i + 1))})
	}
	var servers []*server.Server
	for i, p := range placements {
		id := persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: members[i].ID, Store: raft.StoreID{byte(i + 1)}}
		log := memlog.New(id)
		for _, group := range p.unopened {
			require.NoError(t, log.Save([]persistentlog.Update{{Group: group, Hard: &raft.HardState{Term: 1}}}))
		}
		files, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
		require.NoError(t, err)
		s, err := server.Open(server.Options{
			Log: log, Snapshots: files, Workers: 1,
			Transport: network.Transport(transport.Local{Cluster: id.Cluster, Server: id.Server, Store: id.Store, Run: raft.RunID(i + 1)}),
			Group:     server.GroupOptions{ID: raft.DefaultGroup, StateMachine: cmp.Or[statemachine.StateMachine](p.machine, kv.New()), Founders: members},
		})
		require.NoError(t, err)
		t.Cleanup(func() {
			require.NoError(t, s.CloseNow())
			require.NoError(t, files.Close())
		})
		for _, group := range p.open {
			require.NoError(t, s.OpenGroup(server.GroupOptions{ID: group, StateMachine: kv.New(), Founders: members[i : i+1]}))
		}
		servers = append(servers, s)
	}
	for i, p := range placements {
		for _, group := range append(p.open, raft.DefaultGroup) {
			testcluster.Wait(t, "the group is bootstrapped and has a leader", func() bool {
				status, _ := servers[i].GroupStatus(group)
				return status.Leader != 0 && status.Applied > 0
			})
		}
	}
	return func(ctx context.Context, address string) (net.Conn, error) {
		i := slices.IndexFunc(members, func(m raft.Member) bool { return m.Address == address })
		switch {
		case i < 0, placements[i].refuses:
			return nil, fmt.Errorf("%s refuses connections", address)
		case placements[i].hangs:
			<-ctx.Done()
			return nil, ctx.Err()
		}
		near, far := net.Pipe()
		go servers[i].ServeConn(far)
		return near, nil
	}
}

func newGroupsClient(t *testing.T, dial func(context.Context, string) (net.Conn, error), group raft.GroupID) *client.Client {
	c, err := client.New(client.Options{Servers: []string{memnet.Address(1)}, Dial: dial, Group: group})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

// The client knows only server 1, which often hosts none of the additional groups.
func TestGroupsListsEveryGroupOfAReachableServer(t *testing.T) {
	seed := testcluster.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	for range 15 {
		placements := make([]groupPlacement, 3)
		want := map[raft.GroupID]bool{raft.DefaultGroup: true}
		for i := range placements {
			p := &placements[i]
			p.refuses, p.hangs = i > 0 && random.IntN(5) == 0, i > 0 && random.IntN(5) == 0
			for n, list := range []*[]raft.GroupID{&p.open, &p.unopened} {
				if group := raft.GroupID(2 + 2*i + n); random.IntN(4) == 0 {
					*list = append(*list, group)
					if !p.refuses && !p.hangs {
						want[group] = true
					}
				}
			}
		}
		bubble.Test(t, func(t *testing.T) {
			dial := startPlacedServers(t, placements)
			c := newGroupsClient(t, dial, 0)
			groups, err := c.Groups(t.Context())
			require.NoError(t, err)
			require.Equal(t, slices.Sorted(maps.Keys(want)), groups, "%+v", placements)
			if err := c.RequireSingleGroup(t.Context()); len(groups) == 1 {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, client.ErrSeveralGroups)
				require.ErrorContains(t, err, fmt.Sprintf("would miss groups %v", groups[1:]))
			}
			require.NoError(t, newGroupsClient(t, dial, raft.DefaultGroup).RequireSingleGroup(t.Context()))
		})
	}
}

func TestRequireSingleGroupFailsIfNoServerAnswers(t *testing.T) {
	for _, p := range []groupPlacement{{refuses: true}, {hangs: true}} {
		bubble.Test(t, func(t *testing.T) {
			c := newGroupsClient(t, startPlacedServers(t, []groupPlacement{p}), 0)
			require.ErrorIs(t, c.RequireSingleGroup(t.Context()), client.ErrNotSent)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := c.RequireSingleGroup(ctx)
			require.ErrorIs(t, err, client.ErrNotSent)
			require.ErrorIs(t, err, context.DeadlineExceeded)
		})
	}
}

func TestServerStatusListsAllGroupsUnlessOneIsChosen(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		dial := startPlacedServers(t, []groupPlacement{{open: []raft.GroupID{2}, unopened: []raft.GroupID{3}}})
		for chosen, want := range map[raft.GroupID]string{0: "[1 2] [3]", 2: "[2] []", 3: "[] [3]", 4: "[] []"} {
			status, err := newGroupsClient(t, dial, chosen).ServerStatus(t.Context(), memnet.Address(1))
			require.NoError(t, err)
			require.EqualValues(t, 1, status.Server)
			var open []raft.GroupID
			for _, g := range status.Groups {
				open = append(open, g.Group)
			}
			require.Equal(t, want, fmt.Sprint(open, status.UnopenedGroups), "group %d", chosen)
		}
	})
}

// stuckMachine executes no command until release is closed.
type stuckMachine struct {
	statemachine.StateMachine
	release <-chan struct{}
}

func (m stuckMachine) Apply(statemachine.Entry) []byte {
	<-m.release
	return nil
}

func TestChangeOfAChosenGroupNeedsNoReadOfTheDefaultGroup(t *testing.T) {
	const large = 1 << 50 // A shard could have this id.
	for _, group := range []raft.GroupID{raft.DefaultGroup, large} {
		bubble.Test(t, func(t *testing.T) {
			dial := startPlacedServers(t, []groupPlacement{{open: []raft.GroupID{large}, machine: stuckMachine{kv.New(), t.Context().Done()}}})
			within := func(limit time.Duration) context.Context {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				t.Cleanup(cancel)
				return ctx
			}
			_, err := newGroupsClient(t, dial, 0).Propose(within(time.Second), []byte("stuck"))
			require.ErrorIs(t, err, client.ErrUnknown)

			c := newGroupsClient(t, dial, group)
			learner := raft.Member{ID: 2, Store: raft.StoreID{2}, Address: memnet.Address(2)}
			_, err = c.ChangeMembership(within(time.Second), raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddLearner, Member: learner}}})
			require.NoError(t, err)
			removal := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: raft.Member{ID: 2}}}}
			parts, err := c.ChangeAllGroups(within(5*time.Second), removal, client.AllGroupsOptions{})
			require.NoError(t, err)
			require.Len(t, parts[0].Members.Membership.Members(), 1)
		})
	}
}
