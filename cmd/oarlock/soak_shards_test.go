package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// soakShardsVariable gives TestSoak a shard set with that many shards.
const soakShardsVariable = "OARLOCK_SOAK_SHARDS"

// The clients' keys are in soakSet, except one in soakFirstGroupEvery, which is in group 1.
const (
	soakSet             = "soak"
	soakFirstGroupEvery = 8
)

// soakShardKinds are the operations on shards. Most kill a server while the operation is under way.
var soakShardKinds = []soakKind{
	{name: "shards: kill a server while one joins", durationMax: 2 * time.Second, inject: func(s *soak, f soakFault) func() {
		if len(s.members) == soakMembersMax {
			s.removeServer(s.members[f.other%len(s.members)])
		}
		s.addServer()
		return s.killSoon(f)
	}},
	{name: "shards: drain a dead server", inject: func(s *soak, f soakFault) func() {
		s.ensureSpareServer()
		id, _ := s.chooseServers(f)
		s.addNote("server %d", id)
		s.nodes[id].kill()
		s.retryChange(raft.Change{Kind: raft.ChangeRemove, Member: raft.Member{ID: id}})
		s.discardServer(id)
		return nil
	}},
	{name: "shards: cancel a drain", durationMax: 2 * time.Second, inject: func(s *soak, f soakFault) func() {
		s.ensureSpareServer()
		id := s.members[f.other%len(s.members)]
		s.addNote("drain server %d", id)
		s.retryAdmin("the drain begins", func(ctx context.Context, cl *client.Client) error {
			return catalog.Do(ctx, cl.Group(catalog.Group), catalog.Command{Drain: &catalog.Drain{Server: id}})
		})
		start := s.killSoon(f)
		return func() {
			s.retryAdmin("the drain is cancelled", func(ctx context.Context, cl *client.Client) error { return cl.CancelDrain(ctx, id) })
			start()
		}
	}},
	{name: "shards: move a busy shard there and back", inject: (*soak).moveBusyShard},
	{name: "shards: create and delete a set", durationMax: 2 * time.Second, inject: (*soak).createAndDeleteSet},
	{name: "shards: balance, and compare all replicas", inject: func(s *soak, _ soakFault) func() {
		s.requireShardsInOrder()
		return nil
	}},
}

// soakShardCount returns the number of shards that the environment asks for, or 0.
func soakShardCount(t *testing.T) int {
	text := os.Getenv(soakShardsVariable)
	if text == "" {
		return 0
	}
	count, err := strconv.Atoi(text)
	require.NoError(t, err, soakShardsVariable)
	return count
}

// clientFor returns the client of the group that has a key. set caches the result of looking the set up.
func (s *soak) clientFor(ctx context.Context, cl *client.Client, set **client.Shards, k *soakKey) (_ *client.Client, err error) {
	if s.shards == 0 || k.number%soakFirstGroupEvery == 0 {
		return cl, nil
	}
	if *set == nil {
		if *set, err = cl.Shards(ctx, soakSet); err != nil {
			return nil, err
		}
	}
	return (*set).For(k.name), nil
}

// admin makes one attempt at an admin request.
func (s *soak) admin(request func(context.Context, *client.Client) error) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
	defer cancel()
	return s.withAdminClient(func(cl *client.Client) error { return request(ctx, cl) })
}

// retryAdmin repeats a request until it succeeds. The catalog may still count a server as down that is back.
func (s *soak) retryAdmin(what string, request func(context.Context, *client.Client) error) {
	s.t.Helper()
	eventually(s.t, what, func() error {
		err := s.admin(request)
		if err != nil {
			sleep(s.t.Context(), 200*time.Millisecond)
		}
		return err
	})
}

// changeWithShards makes a membership change as an operator would: a server is drained before it is removed.
func (s *soak) changeWithShards(changes []raft.Change) error {
	return s.admin(func(ctx context.Context, cl *client.Client) error {
		at, err := cl.Members(ctx)
		for _, c := range changes {
			if _, member := at.Membership.Member(c.Member.ID); err == nil && member && c.Kind == raft.ChangeRemove {
				err = cl.Drain(ctx, c.Member.ID, client.DrainOptions{})
			}
		}
		if err == nil {
			_, err = cl.ChangeAllGroups(ctx, raft.MembershipChange{Changes: changes}, client.AllGroupsOptions{})
		}
		return err
	})
}

func (s *soak) createSet(name string, count int) error {
	return s.admin(func(ctx context.Context, cl *client.Client) error {
		_, err := cl.CreateShards(ctx, name, client.ShardOptions{Kind: kvKind, Count: count})
		return err
	})
}

// ensureSpareServer makes the cluster larger than a shard, so that shards can move.
func (s *soak) ensureSpareServer() {
	if len(s.members) == soakMembersMin {
		s.addServer()
	}
}

// killSoon kills a server within half a second, and returns the function that starts it again.
func (s *soak) killSoon(f soakFault) (start func()) {
	id, _ := s.chooseServers(f)
	s.addNote("kill server %d", id)
	sleep(s.t.Context(), time.Duration(f.random*float64(500*time.Millisecond)))
	s.nodes[id].kill()
	return func() { s.start(id) }
}

// moveBusyShard gives a store a shard again that it has just erased, while clients write to that shard.
func (s *soak) moveBusyShard(f soakFault) func() {
	s.ensureSpareServer()
	s.retryAdmin("the shards are balanced", func(ctx context.Context, cl *client.Client) error { return cl.Balance(ctx, client.BalanceOptions{}) })
	s.retryAdmin("balancing is paused", func(ctx context.Context, cl *client.Client) error { return cl.PauseBalancing(ctx, true) })
	var shard client.ShardInfo
	s.retryAdmin("the shard is found", func(ctx context.Context, cl *client.Client) error {
		sets, err := cl.ListShards(ctx)
		if err == nil {
			shard = sets[0].Shards[client.ShardOf([]byte(s.load.history.newestKey().name), s.shards)]
		}
		return err
	})
	from, others := shard.PreferredLeader, s.membersExcept(shard.Wanted...)
	to := others[f.other%len(others)]
	s.addNote("%s from server %d to %d", shard, from, to)
	for _, move := range [][2]raft.ServerID{{from, to}, {to, from}, {0, from}} {
		s.retryAdmin(fmt.Sprint("the shard moves: ", move), func(ctx context.Context, cl *client.Client) error {
			return cl.MoveShard(ctx, shard.Group, move[0], move[1])
		})
	}
	s.retryAdmin("balancing is resumed", func(ctx context.Context, cl *client.Client) error { return cl.PauseBalancing(ctx, false) })
	return nil
}

// createAndDeleteSet kills a server during the creation, and keeps another down during the deletion. The name is the
// same each time, so the new set must be empty although the last one was not.
func (s *soak) createAndDeleteSet(f soakFault) func() {
	const name, count = "temporary", 6
	created := make(chan error, 1)
	go func() { created <- s.createSet(name, count) }()
	f.random /= 5
	s.killSoon(f)()
	if err := <-created; err != nil {
		s.addNote("not created at once: %v", err)
		eventually(s.t, "the set is created", func() error { return s.createSet(name, count) })
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
	defer cancel()
	cl := s.newClient()
	defer s.closeClient(cl)
	set, err := cl.Shards(ctx, name)
	require.NoError(s.t, err)
	for n, shard := range set.All() {
		result, err := shard.Propose(ctx, kv.Append([]byte("k"), []byte("v")))
		require.NoError(s.t, err, "shard %d", n)
		length, err := kv.DecodeAppend(result)
		require.NoError(s.t, err)
		require.Equal(s.t, 1, length, "shard %d of a new set had data", n)
	}
	f.server, f.hitsLeader = f.other, false
	start := s.killSoon(f)
	s.retryAdmin("the set is deleted", func(ctx context.Context, cl *client.Client) error {
		if err := cl.DeleteShards(ctx, name); !errors.Is(err, client.ErrNoShards) { // An earlier attempt may have deleted it.
			return err
		}
		return nil
	})
	return start
}

// requireShardsInOrder waits until nothing moves and every server stores exactly the shards that the catalog names. It
// then compares the replicas of the catalog and of every shard.
func (s *soak) requireShardsInOrder() {
	s.t.Helper()
	groups := []raft.GroupID{catalog.Group}
	s.retryAdmin("the servers have their shards and no others", func(ctx context.Context, cl *client.Client) error {
		if err := cl.Balance(ctx, client.BalanceOptions{}); err != nil {
			return err
		}
		sets, err := cl.ListShards(ctx)
		if err != nil {
			return err
		}
		require.Len(s.t, sets, 1)
		groups = groups[:1]
		wanted := make(map[raft.ServerID][]raft.GroupID)
		for _, shard := range sets[0].Shards {
			if groups = append(groups, shard.Group); len(shard.Servers) != sets[0].Replicas {
				return fmt.Errorf("%s has the servers %v", shard, shard.Servers)
			}
			for _, id := range shard.Servers {
				wanted[id] = append(wanted[id], shard.Group)
			}
		}
		for _, id := range s.members {
			err = errors.Join(err, s.compareStoredShards(ctx, cl, id, wanted[id]))
		}
		return err
	})
	for _, group := range groups {
		s.retryAdmin(fmt.Sprintf("all replicas of group %d are compared", group), func(ctx context.Context, cl *client.Client) error {
			result, err := cl.Group(group).Check(ctx, client.CheckNow)
			require.Empty(s.t, result.Differences, "group %d", group)
			if err == nil && !result.Agrees() {
				err = fmt.Errorf("%+v", result)
			}
			return err
		})
	}
}

// compareStoredShards returns an error unless a server has opened the wanted shards, stores no others, and has an even share.
func (s *soak) compareStoredShards(ctx context.Context, cl *client.Client, id raft.ServerID, wanted []raft.GroupID) error {
	status, err := cl.ServerStatus(ctx, s.member(id).ClientAddress)
	if err != nil {
		return err
	}
	var open []raft.GroupID
	for _, g := range status.Groups {
		if g.Group > catalog.Group {
			open = append(open, g.Group)
		}
	}
	slices.Sort(open)
	slices.Sort(wanted)
	if even := catalog.ReplicasDefault * s.shards / len(s.members); !slices.Equal(open, wanted) || len(status.UnopenedGroups) > 0 ||
		len(open) < even || len(open) > even+1 {
		return fmt.Errorf("server %d has opened %v and also stores %v; the catalog names %v, and an even share is %d",
			id, open, status.UnopenedGroups, wanted, even)
	}
	return nil
}
