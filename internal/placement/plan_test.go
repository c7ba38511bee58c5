package placement

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

var planSeeds = flag.Uint64("plan.seeds", 25, "number of random clusters for the check of Plan")

// planned is a catalog whose moves complete in a random order.
type planned struct {
	*testing.T
	random *rand.Rand
	state  *catalog.State
	copies int // the replicas that moves have added
	dead   raft.ServerID
}

func (c *planned) do(command catalog.Command) {
	var err error
	c.state, err = c.state.After(command)
	require.NoError(c, err)
}

func (c *planned) join(zone string, kinds ...string) {
	id := raft.ServerID(len(c.state.Servers) + 1)
	store := catalog.Store{Server: id, ID: raft.StoreID{byte(id)}}
	c.do(catalog.Command{
		Servers:  &catalog.Servers{Index: c.state.ServersIndex + 1, Members: append(slices.Clone(c.state.Servers), catalog.Server{Store: store})},
		Register: &catalog.Register{Store: store, Zone: zone, Kinds: kinds},
	})
}

// settle plans until nothing is left to do, and returns the number of replicas that were copied.
func (c *planned) settle() int {
	c.copies = 0
	for range 5000 {
		changes, before := plan(c.state, planOptions{movesMax: MovesMax, hints: hintsOf(c.state), dead: c.dead}), c.state
		c.do(catalog.Command{Place: changes})
		require.Equal(c, len(changes) == 0, c.state == before, "the catalog refuses the plan")
		if !c.advance() && len(changes) == 0 {
			return c.copies
		}
	}
	require.Fail(c, "the moves do not end")
	return 0
}

// advance completes some moves and erasures. It reports whether there were any.
func (c *planned) advance() (busy bool) {
	var done catalog.Command
	arriving := make(map[raft.ServerID]int)
	for _, r := range c.state.Groups {
		moves, now := r.Phase == catalog.Creating || c.state.IsMoving(r), c.random.IntN(2) == 0
		busy = busy || moves || r.HasLeavers()
		report := catalog.Report{Group: r.ID, At: r.At}
		for _, id := range r.Wanted {
			store := c.state.Server(id).Store
			report.Members = append(report.Members, store)
			if slices.Contains(r.Members, store) {
				continue
			}
			arriving[id]++
			if now {
				c.copies++
			}
			require.LessOrEqual(c, arriving[id], MovesMax, "server %d receives too many replicas at a time", id)
		}
		if at := slices.IndexFunc(r.Holders, r.IsLeaver); now && moves {
			report.Leader, report.At.Index = r.Wanted[c.random.IntN(len(r.Wanted))], r.At.Index+1
			done.Reports = append(done.Reports, report)
		} else if now && at >= 0 {
			done.Releases = append(done.Releases, catalog.Release{Group: r.ID, Revision: r.Revision, Store: r.Holders[at]})
		}
	}
	c.do(done)
	return busy
}

// counts returns the replicas and the leaders of a set on each server that accepts it.
func (c *planned) counts(set *catalog.Set) (replicas, leaders map[raft.ServerID]int) {
	replicas, leaders = make(map[raft.ServerID]int), make(map[raft.ServerID]int)
	for _, s := range c.state.Servers {
		if s.Accepts(set.Kind) {
			replicas[s.Store.Server], leaders[s.Store.Server] = 0, 0
		}
	}
	for _, id := range set.Groups {
		r := c.state.Record(id)
		require.Len(c, r.Members, min(set.Replicas, len(replicas)))
		require.Contains(c, r.Wanted, r.Leader)
		leaders[r.Leader]++
		for _, m := range r.Members {
			require.Contains(c, replicas, m.Server, "the server is draining, or lacks the kind")
			replicas[m.Server]++
		}
	}
	return replicas, leaders
}

func spread(counts map[raft.ServerID]int) int {
	values := slices.Collect(maps.Values(counts))
	return slices.Max(values) - slices.Min(values)
}

// checkZones checks that each shard is in as many zones as it can be.
func (c *planned) checkZones(set *catalog.Set) {
	all := make(map[string]bool)
	for _, s := range c.state.Servers {
		if s.Accepts(set.Kind) {
			all[s.Zone] = true
		}
	}
	for _, id := range set.Groups {
		used := make(map[string]bool)
		for _, server := range c.state.Record(id).Wanted {
			used[c.state.Server(server).Zone] = true
		}
		require.Len(c, used, min(len(all), set.Replicas))
	}
}

// outlive lets a server die. Each shard must keep its size, and lose that server if any other can take its place.
func (c *planned) outlive(dead raft.ServerID) {
	before := c.state
	c.do(catalog.Command{Reach: &catalog.Reach{Down: []raft.ServerID{dead}}})
	c.dead = dead
	c.settle()
	for _, r := range c.state.Groups {
		require.Len(c, r.Members, len(before.Record(r.ID).Members))
		if slices.Contains(r.Wanted, dead) && len(r.Members) >= 3 {
			for _, s := range c.state.Servers {
				require.True(c, !s.Accepts(r.Kind) || slices.Contains(r.Members, s.Store), "server %d can take group %d", s.Store.Server, r.ID)
			}
		}
	}
	c.do(catalog.Command{Reach: &catalog.Reach{}})
	c.dead = 0
	c.settle()
	for _, set := range c.state.Sets {
		if replicas, _ := c.counts(set); c.state.Servers[0].Zone == "" {
			require.LessOrEqual(c, spread(replicas), 1, "replicas after the return of server %d: %v", dead, replicas)
		} else {
			c.checkZones(set)
		}
	}
}

// leastCopies returns how many replicas any plan must copy to get from one state to the counts of another.
func leastCopies(from, to *catalog.State) (copies int) {
	gained := make(map[string]int)
	for sign, state := range map[int]*catalog.State{-1: from, 1: to} {
		for _, r := range state.Groups {
			for _, m := range r.Members {
				gained[fmt.Sprint(r.Set, m.Server)] += sign
			}
		}
	}
	for _, n := range gained {
		copies += max(0, n)
	}
	return copies
}

func TestPlansEndEvenAndRespectZonesWithFewMoves(t *testing.T) {
	slowtest.Mark(t)
	copies, least := 0, 0
	for seed := range *planSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			c := &planned{T: t, random: rand.New(rand.NewPCG(seed, 86)), state: new(catalog.State)}
			zones := []int{0, 0, 2, 3, 4}[seed%5]
			join := func() {
				zone, kinds := "", []string{"common", "rare"}
				if zones > 0 {
					zone = fmt.Sprint(c.random.IntN(zones))
				}
				if len(c.state.Servers) >= 5 && c.random.IntN(3) == 0 {
					kinds = kinds[:1]
				}
				c.join(zone, kinds...)
			}
			for range 3 + c.random.IntN(4) {
				join()
			}
			for i := range 1 + c.random.IntN(3) {
				kind, replicas := []string{"common", "rare"}[i%2], []int{3, 3, 5}[c.random.IntN(3)]
				c.do(catalog.Command{Create: &catalog.Create{Name: fmt.Sprint("set", i), Kind: kind, Count: 1 + c.random.IntN(48), Replicas: replicas}})
			}
			c.settle()
			for range 4 {
				before, s := c.state, c.state.Servers[c.random.IntN(len(c.state.Servers))]
				if next, err := c.state.After(catalog.Command{Drain: &catalog.Drain{Server: s.Store.Server, Cancel: s.Draining}}); err == nil && c.random.IntN(2) == 0 {
					c.state = next
				} else {
					join()
				}
				if n := c.settle(); zones == 0 {
					copies, least = copies+n, least+leastCopies(before, c.state)
				}
				for _, set := range c.state.Sets {
					if replicas, leaders := c.counts(set); zones == 0 {
						require.LessOrEqual(t, spread(replicas), 1, "replicas: %v", replicas)
						require.LessOrEqual(t, spread(leaders), 3, "leaders: %v", leaders)
					} else {
						c.checkZones(set)
					}
				}
			}
			c.outlive(c.state.Servers[c.random.IntN(len(c.state.Servers))].Store.Server)
		})
	}
	t.Logf("%d replicas were copied, and %d had to be", copies, least)
	require.LessOrEqual(t, 100*copies, 115*least)
}

// elect gives the votes to random servers.
func (c *planned) elect() {
	servers := slices.Clone(c.state.Servers)
	for i := range servers {
		servers[i].Voter = c.random.IntN(3) > 0
	}
	c.do(catalog.Command{Servers: &catalog.Servers{Index: c.state.ServersIndex + 1, Members: servers}})
}

// zoneToFollow is the check's own reading of the setting.
func (c *planned) zoneToFollow() string {
	named := make(map[string]bool)
	for _, s := range c.state.Servers {
		if s.Zone != "" && !s.Draining {
			named[s.Zone] = true
		}
	}
	mostVoters := func(holds func(catalog.Server) bool) bool {
		lead := 0
		for _, s := range c.state.Servers {
			if s.Voter {
				lead += map[bool]int{true: 1, false: -1}[holds(s)]
			}
		}
		return lead > 0
	}
	for zone := range named {
		if len(named) == 2 && mostVoters(func(s catalog.Server) bool { return s.Zone == zone }) &&
			mostVoters(func(s catalog.Server) bool { return slices.Contains(s.Kinds, catalog.FollowVoters) }) {
			return zone
		}
	}
	return ""
}

// checkMajorities checks that each shard has a bare majority in a zone, as far as the servers in and outside it allow.
func (c *planned) checkMajorities(set *catalog.Set, zone string) {
	servers := make(map[bool]int)
	for _, s := range c.state.Servers {
		if s.Accepts(set.Kind) {
			servers[s.Zone == zone]++
		}
	}
	for _, id := range set.Groups {
		members := c.state.Record(id).Members
		inside := slices.DeleteFunc(slices.Clone(members), func(m catalog.Store) bool { return c.state.Server(m.Server).Zone != zone })
		require.Len(c, inside, max(min(set.Replicas/2+1, servers[true]), len(members)-servers[false]), "members %v, zone %s", members, zone)
	}
}

func TestPlansKeepEachMajorityInTheZoneOfTheVoters(t *testing.T) {
	slowtest.Mark(t)
	followed := 0
	for seed := range 2 * *planSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			c := &planned{T: t, random: rand.New(rand.NewPCG(seed, 136)), state: new(catalog.State)}
			zones := [][]string{{"a", "b"}, {"a", "b"}, {"a", "a", "b", "b", ""}, {"a", "a", "b", "b", "c"}}[seed%4]
			join := func() {
				kinds := []string{"kv", catalog.FollowVoters}
				c.join(zones[c.random.IntN(len(zones))], kinds[:min(1+c.random.IntN(5), 2)]...)
			}
			for range 3 + c.random.IntN(5) {
				join()
			}
			c.elect()
			for i := range 1 + c.random.IntN(2) {
				c.do(catalog.Command{Create: &catalog.Create{Name: fmt.Sprint("set", i), Kind: "kv", Count: 1 + c.random.IntN(24), Replicas: 3 + 2*c.random.IntN(2)}})
			}
			for range 6 {
				c.settle()
				require.Same(t, c.state, Forecast(c.state), "the forecast must end where the controller does")
				zone := c.zoneToFollow()
				require.Equal(t, zone, c.state.MainZone())
				for _, set := range c.state.Sets {
					c.counts(set)
					if zone != "" {
						followed++
						c.checkMajorities(set, zone)
					} else if !slices.Contains(zones, "") {
						c.checkZones(set)
					}
				}
				s := c.state.Servers[c.random.IntN(len(c.state.Servers))]
				drained, _ := c.state.After(catalog.Command{Drain: &catalog.Drain{Server: s.Store.Server, Cancel: s.Draining}}) // A refusal changes nothing.
				[]func(){join, c.elect, func() { c.state = drained }}[c.random.IntN(3)]()
			}
		})
	}
	require.Greater(t, followed, int(*planSeeds), "the setting was too rarely in force to show anything")
}

func TestShardsFollowAClusterThatGrowsAndShrinks(t *testing.T) {
	c := &planned{T: t, random: rand.New(rand.NewPCG(1, 86)), state: new(catalog.State)}
	check := func(servers, least int) {
		copies := c.settle()
		replicas, leaders := c.counts(c.state.Sets[0])
		t.Logf("%d copies; replicas %v, leaders %v", copies, replicas, leaders)
		require.LessOrEqual(t, 100*copies, 110*least)
		require.Len(t, replicas, servers)
		require.LessOrEqual(t, spread(replicas), 1)
		require.LessOrEqual(t, spread(leaders), 256/servers/10)
	}
	for range 3 {
		c.join("", "kv")
	}
	c.do(catalog.Command{Create: &catalog.Create{Name: "users", Kind: "kv", Count: 256, Replicas: 3}})
	check(3, 0)
	c.join("", "kv")
	c.join("", "kv")
	check(5, 2*768/5)
	c.do(catalog.Command{Drain: &catalog.Drain{Server: 2}})
	check(4, 768/5)
}

// The server's removal may be under way. If the wish took it back, the wish and the members would follow each other.
func TestWishDoesNotGrowByADrainingMember(t *testing.T) {
	state := &catalog.State{Sets: []*catalog.Set{{Name: "a", Kind: "k", Replicas: 3, Groups: []raft.GroupID{catalog.Group + 1}}}}
	r := &catalog.Record{ID: catalog.Group + 1, Set: "a", Kind: "k", Count: 1, Phase: catalog.Active, Wanted: []raft.ServerID{1, 2}, Leader: 1}
	for id := raft.ServerID(1); id <= 3; id++ {
		store := catalog.Store{Server: id, ID: raft.StoreID{byte(id)}}
		state.Servers = append(state.Servers, catalog.Server{Store: store, Registered: true, Kinds: []string{"k"}, Draining: id == 3})
		r.Members, r.Holders = append(r.Members, store), append(r.Holders, store)
	}
	state.Groups = []*catalog.Record{r}
	require.Empty(t, Plan(state, MovesMax))
	r.Wanted = []raft.ServerID{1, 2, 3}
	require.Empty(t, Plan(state, MovesMax), "no other server can take the replica")
}

func TestRemovalDoesNotWaitForAServerThatFails(t *testing.T) {
	state := &catalog.State{Sets: []*catalog.Set{{}}}
	state.Sets[0].Replicas = 3
	c := &planned{T: t, state: new(catalog.State)}
	shard := &catalog.Record{Kind: "kv", Phase: catalog.Active, Wanted: []raft.ServerID{3, 4}}
	for range 4 {
		c.join("", "kv")
	}
	for _, s := range c.state.Servers[:3] {
		shard.Members = append(shard.Members, s.Store)
	}
	state.Servers, state.Groups = c.state.Servers, []*catalog.Record{shard}
	hints := map[catalog.Hint]bool{{Server: 1}: true, {Server: 2}: true, {Server: 4, Kind: "kv"}: true}
	changes := plan(state, planOptions{movesMax: MovesMax, hints: hints})
	require.Equal(t, []raft.ServerID{3}, changes[0].Wanted)
}

func TestRemovalWaitsForCopiesOnlyIfNoReplicaRemains(t *testing.T) {
	c := &planned{T: t, state: new(catalog.State)}
	for range 5 {
		c.join("", "kv")
	}
	state := &catalog.State{Sets: []*catalog.Set{{Replicas: 3}}, Servers: c.state.Servers, Paused: true}
	for range 2 {
		shard := &catalog.Record{Kind: "kv", Phase: catalog.Active, Wanted: []raft.ServerID{1, 2, 3}, Leader: 1}
		for _, s := range state.Servers[:3] {
			shard.Members = append(shard.Members, s.Store)
		}
		state.Groups = append(state.Groups, shard)
	}
	wishesWithout := func(removed ...raft.ServerID) (wishes [][]raft.ServerID) {
		hints := make(map[catalog.Hint]bool)
		for _, id := range removed {
			hints[catalog.Hint{Server: id}] = true
		}
		for _, change := range plan(state, planOptions{movesMax: 1, hints: hints}) {
			wishes = append(wishes, change.Wanted)
		}
		return wishes
	}
	require.Equal(t, [][]raft.ServerID{{3, 4, 5}, {3}}, wishesWithout(1, 2))
	require.Equal(t, [][]raft.ServerID{{4, 5}, {1, 2, 3}}, wishesWithout(1, 2, 3))
	state.Servers[2].Draining = true
	require.Equal(t, [][]raft.ServerID{{3}, {3}}, wishesWithout(1, 2, 4, 5))
}

func TestDeadServerLosesOnlyTheReplicasThatAnotherServerCanTakeNow(t *testing.T) {
	c := &planned{T: t, random: rand.New(rand.NewPCG(1, 86)), state: new(catalog.State)}
	for range 3 {
		c.join("", "kv")
	}
	c.do(catalog.Command{Create: &catalog.Create{Name: "users", Kind: "kv", Count: 8, Replicas: 3}})
	c.settle()
	c.do(catalog.Command{Reach: &catalog.Reach{Down: []raft.ServerID{3}}})
	o := planOptions{movesMax: MovesMax, dead: 3}
	require.Empty(t, plan(c.state, o), "there is no other server")

	c.join("", "kv")
	require.Empty(t, Plan(c.state, MovesMax), "the server is only down")
	changes := plan(c.state, o)
	require.Len(t, changes, MovesMax)
	for _, change := range changes {
		require.Equal(t, []raft.ServerID{1, 2, 4}, change.Wanted)
	}
	o.hints = map[catalog.Hint]bool{{Server: 4, Kind: "kv"}: true}
	require.Empty(t, plan(c.state, o), "new replicas fail on the other server")
}
