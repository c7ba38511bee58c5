package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// ShardSetInfo describes a shard set, as the catalog records it.
type ShardSetInfo struct {
	Name, Kind      string
	Count, Replicas int
	// Shards has one element for each shard, in order.
	Shards []ShardInfo
}

// ShardInfo describes one shard, as the catalog records it.
type ShardInfo struct {
	Set   string
	Shard int
	// Group is the id of the shard's group. It is 0 while the shard is being created or recovered.
	Group raft.GroupID
	// State is creating, active, moving, recovering or deleted.
	State string
	// Servers are the group's current members, and Wanted are its intended members. They differ while the shard moves.
	Servers, Wanted []raft.ServerID
	// PreferredLeader leads the group whenever it can.
	PreferredLeader raft.ServerID
	// Problem says why the shard cannot work or move, or lacks a replica. It is normally empty.
	Problem string
}

// String returns the name of the shard, such as users/7.
func (s ShardInfo) String() string { return fmt.Sprintf("%s/%d", s.Set, s.Shard) }

// ListShards implements client.Client.ListShards.
func (a *Admin) ListShards(ctx context.Context) ([]ShardSetInfo, error) {
	state, err := a.currentCatalog(ctx)
	if errors.Is(err, errNeverSharded) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	sets := make([]ShardSetInfo, len(state.Sets))
	for i, set := range state.Sets {
		sets[i] = ShardSetInfo{Name: set.Name, Kind: set.Kind, Count: len(set.Groups), Replicas: set.Replicas}
		for _, id := range set.Groups {
			sets[i].Shards = append(sets[i].Shards, shardInfoOf(state, state.Record(id)))
		}
	}
	return sets, nil
}

func shardInfoOf(state *catalog.State, r *catalog.Record) ShardInfo {
	info := ShardInfo{
		Set: r.Set, Shard: r.Shard, Group: r.ID, State: r.Phase.String(), Servers: serversOf(r.Members), Wanted: r.Wanted,
		PreferredLeader: r.Leader, Problem: cmp.Or(obstacleOf(state, r), weaknessOf(state, r)),
	}
	if r.Phase == catalog.Creating || r.Phase == catalog.Recovering {
		info.Group = 0 // Hide the id, so that no client writes to a group that the catalog may abandon.
	} else if state.IsMoving(r) {
		info.State = "moving"
	}
	return info
}

func serversOf(stores []catalog.Store) (ids []raft.ServerID) {
	for _, s := range stores {
		ids = append(ids, s.Server)
	}
	return ids
}

// obstacleOf returns why a shard cannot work or move until an operator acts, or "".
func obstacleOf(state *catalog.State, r *catalog.Record) string {
	if advice := r.RecoveryAdvice(); advice != "" || r.Phase != catalog.Active {
		return cmp.Or(advice, failureOn(state, r, r.Wanted...))
	}
	gone := slices.DeleteFunc(slices.Clone(r.Members), func(m catalog.Store) bool { return state.Knows(m) && !state.Server(m.Server).Down })
	if 2*len(gone) >= len(r.Members) {
		return fmt.Sprintf("no majority: the replicas on servers %v are unreachable or lost; start those servers, or see `oarlock recover --help`",
			serversOf(gone))
	}
	for _, id := range r.Wanted {
		switch s := state.Server(id); {
		case s == nil:
		case s.Down && !slices.Contains(r.Members, s.Store):
			return fmt.Sprintf("server %d is to get a replica, but is unreachable; start it", id)
		case s.Draining && !slices.ContainsFunc(state.Servers, func(other catalog.Server) bool {
			return !other.Down && other.Accepts(r.Kind) && !slices.Contains(r.Wanted, other.Store.Server)
		}):
			return fmt.Sprintf("no reachable server with the kind %q can take over from server %d; start or add one", r.Kind, id)
		}
	}
	return failureOn(state, r, r.Wanted...)
}

// failureOn returns why one of the servers cannot take a new replica of a shard, or "".
func failureOn(state *catalog.State, r *catalog.Record, servers ...raft.ServerID) string {
	for _, id := range servers {
		if s := state.Server(id); s == nil || r.Phase == catalog.Active && slices.Contains(r.Members, s.Store) {
			continue
		}
		if cause, found := state.Hinted(catalog.Hint{Server: id, Kind: r.Kind}); found {
			return fmt.Sprintf("server %d cannot take a replica: %s", id, cause)
		}
	}
	return ""
}

// weaknessOf returns why a working shard has fewer running replicas than the cluster could give it, or "".
func weaknessOf(state *catalog.State, r *catalog.Record) string {
	if r.Phase != catalog.Active {
		return ""
	}
	for _, m := range r.Members {
		if state.Knows(m) && state.Server(m.Server).Down {
			return fmt.Sprintf("the replica on server %d is unreachable; start that server, or drain it", m.Server)
		}
	}
	for _, s := range state.Servers {
		if len(r.Wanted) < state.Set(r.Set).Replicas && s.Registered && !slices.Contains(s.Kinds, r.Kind) {
			return fmt.Sprintf("a replica is missing, because server %d has not registered the kind %q", s.Store.Server, r.Kind)
		}
	}
	return ""
}

// MoveProgress reports the progress of Drain or Balance.
type MoveProgress struct {
	// Left counts the shards that have yet to move, or to get their preferred leader.
	Left int
	// Stuck lists the shards counted in Left that cannot move. Their Problem field gives the reason.
	Stuck []ShardInfo
}

// add counts a shard. later lists the servers to which it should move, but which the catalog may not want yet.
func (p *MoveProgress) add(state *catalog.State, r *catalog.Record, later ...raft.ServerID) {
	p.Left++
	if problem := cmp.Or(obstacleOf(state, r), failureOn(state, r, later...)); problem != "" {
		info := shardInfoOf(state, r)
		info.Problem = problem
		p.Stuck = append(p.Stuck, info)
	}
}

// shardsNamedMax is the maximum number of shards that one message lists by name.
const shardsNamedMax = 5

// String describes the progress in one line, with the reasons of the stuck shards.
func (p MoveProgress) String() string {
	text := fmt.Sprintf("shards left: %d", p.Left)
	var problems []string
	names := make(map[string][]string)
	for _, s := range p.Stuck {
		if names[s.Problem] = append(names[s.Problem], s.String()); len(names[s.Problem]) == 1 {
			problems = append(problems, s.Problem)
		}
	}
	for _, problem := range problems[:min(len(problems), shardsNamedMax)] {
		text += fmt.Sprintf("; stuck: %s (%s)", nameSome(names[problem]), problem)
	}
	return text
}

// report calls to with p, unless to is nil. It returns a description of the remaining work, or "" if no shard is left.
func (p MoveProgress) report(to func(MoveProgress)) (pending string) {
	if to != nil {
		to(p)
	}
	if p.Left == 0 {
		return ""
	}
	return p.String()
}

func nameSome(names []string) string {
	if len(names) <= shardsNamedMax {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:shardsNamedMax], ", "), len(names)-shardsNamedMax)
}
