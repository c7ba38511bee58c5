package spares

import (
	"cmp"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Group is one group as its leader knows it.
type Group struct {
	Leader   *raft.Status
	Profiles map[raft.ServerID]wire.Profile // of the group's members
	Catalog  *catalog.State                 // nil in a cluster without a catalog
}

// Marked returns the members that are marked as spares, also those that vote. They are sorted by id. A witness that leads
// changes no members, so it has no spares.
func (g Group) Marked() (ids []raft.ServerID) {
	if g.isWitness(g.Leader.ID) {
		return nil
	}
	for id, p := range g.Profiles {
		if p.Mark == wire.MarkSpare {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// Ready returns the spares that could take a vote now.
func (g Group) Ready() []raft.ServerID {
	return slices.DeleteFunc(g.Marked(), func(id raft.ServerID) bool {
		return g.isDraining(id) || !slices.ContainsFunc(g.Leader.Progress, func(p raft.ProgressStatus) bool { return p.ID == id && g.canVote(p) })
	})
}

func (g Group) isDraining(id raft.ServerID) bool {
	return g.Catalog != nil && g.Catalog.Server(id) != nil && g.Catalog.Server(id).Draining
}

func (g Group) canVote(p raft.ProgressStatus) bool {
	learns := slices.ContainsFunc(g.Leader.Membership.Learners, func(m raft.Member) bool { return m.ID == p.ID && m.Store == p.Store })
	executes := p.Ready && p.Applied > 1 // A member that is quarantined or restoring reports 1.
	return learns && executes && p.Silent < g.Leader.ElectionTimeoutMax && p.State != raft.ProgressSnapshot && !p.Full && !p.LostLog && !p.Stalled
}

// Successor returns the spare that should take the vote of a dead server. It returns 0 if the server has no vote, or no
// spare is ready. It prefers the dead server's zone, so that no majority moves, and then the zone with the fewest voters.
//
// A witness keeps its vote. It is there to keep the majority out of the two sites, where a spare would be.
func (g Group) Successor(dead raft.ServerID) raft.ServerID {
	voters, ready := g.Leader.Membership.Voters, g.Ready()
	if len(ready) == 0 || g.isWitness(dead) || !slices.ContainsFunc(voters, func(m raft.Member) bool { return m.ID == dead }) {
		return 0
	}
	cost := make(map[string]int)
	for _, m := range voters {
		cost[g.zoneOf(m.ID)]++
	}
	cost[g.zoneOf(dead)] = -1
	delete(cost, "") // A server without a zone is a zone of its own.
	return slices.MinFunc(ready, func(a, b raft.ServerID) int { return cmp.Compare(cost[g.zoneOf(a)], cost[g.zoneOf(b)]) })
}

func (g Group) isWitness(id raft.ServerID) bool { return g.Profiles[id].Mark == wire.MarkWitness }

func (g Group) zoneOf(id raft.ServerID) string { return g.Profiles[id].Tags[wire.ZoneTag] }
