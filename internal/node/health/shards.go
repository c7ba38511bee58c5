package health

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Catalog returns a server's copy of the catalog, which may be out of date, or nil if it has none.
func Catalog(s *server.Server) *catalog.State {
	if host := internals.Of(s).Host(); host != nil {
		return host.Catalog()
	}
	return nil
}

// StatusBelow returns a server's status with only the groups whose ids are below end, and avoids reading the other
// groups. If the server has no catalog, it returns all groups.
func StatusBelow(s *server.Server, end raft.GroupID) server.Status {
	if internals.Of(s).Host() == nil {
		return s.Status()
	}
	for count := 4; ; count *= 4 {
		st := s.StatusFrom(0, count)
		if len(st.Groups) < count || st.Groups[count-1].Group >= end {
			st.Groups = slices.DeleteFunc(st.Groups, func(g server.GroupStatus) bool { return g.Group >= end })
			st.UnopenedGroups = slices.DeleteFunc(st.UnopenedGroups, func(id raft.GroupID) bool { return id >= end })
			return st
		}
	}
}

// ownStatus returns the status with the default group and the groups that the application has opened.
func ownStatus(s *server.Server) server.Status { return StatusBelow(s, catalog.Group) }

// shardsStarting returns why a server's stored shards have not caught up since its start, or "".
func shardsStarting(s *server.Server) string {
	if host := internals.Of(s).Host(); host != nil {
		return host.Starting()
	}
	return ""
}

// shardsAwaitingStore returns why the catalog or a shard cannot count on a new store of this server yet, or "".
func shardsAwaitingStore(s *server.Server) string {
	first, _ := s.GroupStatus(raft.DefaultGroup)
	identity, mark := s.StatusFrom(0, 0).Identity, internals.Of(s).Replica(raft.DefaultGroup).Mark
	hasCatalog := mark.Active && mark.Cluster == identity.Cluster // A backup of only group 1 brings the mark of another cluster.
	if !hasCatalog || first.Witness {
		return ""
	}
	state, self := Catalog(s), catalog.Store{Server: identity.Server, ID: identity.Store}
	own, _ := s.GroupStatus(catalog.Group)
	if state == nil || !state.Knows(self) || awaitsVote(own.Membership, self.Server, self.ID) {
		return "this store has not joined the catalog of shards yet"
	}
	if at := slices.IndexFunc(state.Groups, func(r *catalog.Record) bool { return state.IsReplacing(r, self) }); at >= 0 {
		return fmt.Sprintf("%s still has this server's lost store as a member", state.Groups[at].Name())
	}
	return ""
}

// splitShards separates the catalog and the shards from the other groups, which are sorted by id.
func splitShards(groups []server.GroupStatus) (own, shards []server.GroupStatus) {
	at := slices.IndexFunc(groups, func(g server.GroupStatus) bool { return g.Group == catalog.Group })
	if at < 0 || !slices.Contains(groups[at].Applications, catalog.Application) {
		return groups, nil
	}
	return groups[:at], groups[at:]
}

// shardProblemsMax limits the listed problems of shards, because one fault may affect thousands of shards.
const shardProblemsMax = 10

// shardProblems returns the problems of the running replicas. The server itself reports those that have stopped.
func shardProblems(shards []server.GroupStatus) (problems []string) {
	for _, g := range shards {
		if g.Fenced != nil || g.Removed || !g.Born {
			continue
		}
		for _, problem := range ReplicaOf(g).Problems() {
			problems = append(problems, fmt.Sprintf("group %d: %s", g.Group, problem))
		}
	}
	if more := len(problems) - shardProblemsMax; more > 0 {
		problems = append(problems[:shardProblemsMax], fmt.Sprintf("%d more problems of shards are not listed; see `oarlock status`", more))
	}
	return problems
}

// StateMoving is the state of a shard's replica that is being created, added or erased.
const StateMoving State = "moving"

// ShardStates lists the states of a shard's replica.
var ShardStates = []State{StateLeader, StateFollower, StateMoving, StateNoLeader, StateProblem, StateStopped}

// ShardState returns the state of a server's replica of a shard. r is nil if the catalog does not know the group.
func ShardState(g *server.GroupStatus, self catalog.Store, r *catalog.Record) State {
	state := stateOf(g, self.Server)
	stays := r != nil && r.Phase == catalog.Active && slices.Contains(r.Members, self) && slices.Contains(r.Wanted, self.Server)
	if state == StateRemoved || !stays && state != StateStopped && state != StateLeader {
		return StateMoving
	}
	return state
}

// Stage is a shard's condition according to the catalog. If several stages apply, the first in the list of constants is used.
type Stage string

// The stages.
const (
	StageDeleting    Stage = "deleting"
	StageRetired     Stage = "retired" // a recovery has replaced the group, and its data is kept
	StageCreating    Stage = "creating"
	StageUnavailable Stage = "unavailable" // too few members are up for a majority, or the shard is being recovered
	StageMoving      Stage = "moving"
	StageDegraded    Stage = "degraded" // a member is on a server that is down
	StageErasing     Stage = "erasing"  // a former member has yet to erase its replica
	StageSettled     Stage = "settled"
)

// Stages lists all stages.
var Stages = []Stage{StageSettled, StageCreating, StageMoving, StageErasing, StageDeleting, StageRetired, StageDegraded, StageUnavailable}

// IsUp reports whether a store belongs to the cluster, and the catalog's leader could reach it when it last looked.
func IsUp(state *catalog.State, s catalog.Store) bool {
	return state.Knows(s) && !state.Server(s.Server).Down
}

// StageOf returns the stage of a shard.
func StageOf(state *catalog.State, r *catalog.Record) Stage {
	up := 0
	for _, m := range r.Members {
		if IsUp(state, m) {
			up++
		}
	}
	switch {
	case r.Phase == catalog.Deleted:
		return StageDeleting
	case r.Phase == catalog.Creating:
		return StageCreating
	case r.Phase == catalog.Retired:
		return StageRetired
	case up <= len(r.Members)/2, r.Phase == catalog.Recovering:
		return StageUnavailable
	case state.IsMoving(r):
		return StageMoving
	case up < len(r.Members):
		return StageDegraded
	case r.HasLeavers():
		return StageErasing
	}
	return StageSettled
}

// ServerShards counts the replicas of shards that the catalog records for one server.
type ServerShards struct {
	ID       raft.ServerID `json:"id"`
	Zone     string        `json:"zone"`
	Draining bool          `json:"draining"`
	Down     bool          `json:"down"`
	Replicas int           `json:"replicas"`
	Leaders  int           `json:"leaders"`
	Arriving int           `json:"arriving"`
	Leaving  int           `json:"leaving"` // replicas that are no longer wanted on the server, but not erased yet
}

// CountShards returns the totals of each server, sorted by id. leader returns the leader of an active shard, or 0.
func CountShards(state *catalog.State, leader func(*catalog.Record) raft.ServerID) []ServerShards {
	servers, byID := make([]ServerShards, len(state.Servers)), make(map[raft.ServerID]*ServerShards)
	for i, s := range state.Servers {
		servers[i] = ServerShards{ID: s.Store.Server, Zone: s.Zone, Draining: s.Draining, Down: s.Down}
		byID[s.Store.Server] = &servers[i]
	}
	for _, r := range state.Groups {
		for _, holder := range r.Holders {
			if !state.Knows(holder) || r.Phase == catalog.Retired {
				continue
			}
			totals, member := byID[holder.Server], r.Phase == catalog.Active && slices.Contains(r.Members, holder)
			if member {
				totals.Replicas++
			}
			if !r.Needs(holder) || !slices.Contains(r.Wanted, holder.Server) {
				totals.Leaving++
			} else if !member {
				totals.Arriving++
			}
		}
		if r.Phase != catalog.Active {
			continue
		}
		if totals := byID[leader(r)]; totals != nil {
			totals.Leaders++
		}
	}
	return servers
}
