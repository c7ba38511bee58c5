package inspect

import (
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Judge evaluates the health of the groups in the servers' answers. shards is nil if the cluster has no catalog.
func Judge(answers []Answer, shards *Shards, electionTimeout time.Duration) health.Verdict {
	v := health.Judge(append(replicaReports(answers, electionTimeout), stoppedBesideWitnesses(answers)...))
	if len(v.Groups) > 0 && shards != nil {
		v = v.WithShards(shards.verdict.Counts)
	}
	return v
}

// StatelessGroups returns the groups in which every replica that has answered waits for a snapshot, or is a witness.
// Such a group may have a leader.
func StatelessGroups(answers []Answer) (groups []raft.GroupID) {
	hasState := make(map[raft.GroupID]bool)
	for _, a := range answers {
		for _, g := range a.Status.Groups {
			hasState[g.Group] = hasState[g.Group] || g.NoSnapshot == "" && !g.Witness
		}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(hasState)), func(id raft.GroupID) bool { return hasState[id] })
}

// replicaReports translates the answers into the reports that health.Judge takes.
func replicaReports(answers []Answer, electionTimeout time.Duration) (reports []wire.ReplicaReport) {
	memberOf := GroupsByMember(answers)
	for _, a := range answers {
		if a.Err != nil {
			continue
		}
		for _, g := range a.Status.Groups {
			reports = append(reports, replicaReport(a.Status, g, electionTimeout))
		}
		for _, id := range UnopenedGroups(a.Status, memberOf[a.ID]) {
			reports = append(reports, wire.ReplicaReport{Group: id, Server: a.Status.Server, Store: a.Status.Store, NotOpen: true})
		}
	}
	return reports
}

func replicaReport(s client.Status, g client.GroupStatus, electionTimeout time.Duration) wire.ReplicaReport {
	r := wire.ReplicaReport{
		Group: g.Group, Server: s.Server, Store: s.Store, Membership: g.Membership, Term: uint64(g.Term), Leader: uint64(g.Leader),
		Stopped: g.Fenced != "", LostData: g.LostData, StorageHung: g.StorageHung, DiskFull: g.DiskFull, ApplyHung: g.ApplyHung,
		NoSnapshot: g.NoSnapshot != "", Quarantined: g.Checks.Quarantined || g.Checks.Replacing, Witness: g.Witness,
		Rejecting: g.RejectsCommands, StoreDeleted: g.StoreDeleted,
		BrokenLinks: wire.LastingLinks(s.BrokenLinks, max(electionTimeout, g.RaisedTimeout)),
	}
	for _, p := range g.Progress {
		r.Followers = append(r.Followers, wire.FollowerReport{
			Server: uint64(p.ID), Store: p.Store, Silent: p.Silent >= max(electionTimeout, g.RaisedTimeout), Fetching: p.State == raft.ProgressSnapshot.String(),
			Witness: s.Profiles[p.ID].Mark == wire.MarkWitness, Stalled: p.Stalled,
		})
	}
	return r
}

// ReplicaHealth converts a remote replica's status to a health.Replica.
func ReplicaHealth(g client.GroupStatus) health.Replica {
	return health.Replica{
		Leader: g.Leader, Applied: g.Applied, Bootstrapped: g.Born, Missing: g.Missing, Removed: g.Removed,
		LostData: g.LostData, StorageHung: g.StorageHung, Failure: g.Fenced, Refusal: g.Refusal, NoSnapshot: g.NoSnapshot,
	}
}

// GroupsByMember returns, for each server, the groups whose leader lists it as a member.
func GroupsByMember(answers []Answer) map[raft.ServerID][]raft.GroupID {
	groups := make(map[raft.ServerID][]raft.GroupID)
	for _, a := range answers {
		for _, g := range a.Status.Groups {
			if g.Role != raft.RoleLeader.String() || g.Fenced != "" {
				continue
			}
			for _, m := range g.Membership.Membership.Members() {
				groups[m.ID] = append(groups[m.ID], g.Group)
			}
		}
	}
	return groups
}

// UnopenedGroups returns the groups that a server has stored or is a member of, but has not opened. The server's own
// list is not enough: a server with a new disk has stored nothing.
func UnopenedGroups(s client.Status, memberOf []raft.GroupID) []raft.GroupID {
	unopened := make(map[raft.GroupID]bool)
	for _, id := range slices.Concat(s.UnopenedGroups, memberOf) {
		unopened[id] = true
	}
	for _, g := range s.Groups {
		delete(unopened, g.Group)
	}
	return slices.Sorted(maps.Keys(unopened))
}

// LeaderlessGroups returns all groups in the answers, and those for which no running replica knows a leader.
func LeaderlessGroups(answers []Answer) (all, leaderless []raft.GroupID) {
	led, memberOf := make(map[raft.GroupID]bool), GroupsByMember(answers)
	for _, a := range answers {
		if a.Err != nil {
			continue
		}
		all = append(all, UnopenedGroups(a.Status, memberOf[a.ID])...)
		for _, g := range a.Status.Groups {
			all = append(all, g.Group)
			led[g.Group] = led[g.Group] || g.Leader != 0
		}
	}
	slices.Sort(all)
	all = slices.Compact(all)
	return all, slices.DeleteFunc(slices.Clone(all), func(id raft.GroupID) bool { return led[id] })
}
