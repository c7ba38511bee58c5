package main

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// manyGroupsStatusTimeout is how long `member wait` waits for the status of a server with many groups.
const manyGroupsStatusTimeout = 20 * time.Second

// replicaStates has the replicas of the servers that answer and are not stopping, by store.
type replicaStates map[raft.StoreID]map[raft.GroupID]*client.GroupStatus

func indexReplicas(answers []memberAnswer) replicaStates {
	states := make(replicaStates)
	for _, a := range answers {
		if a.err != nil || a.status.Stopping || a.status.Server != a.id {
			continue
		}
		states[a.status.Store] = make(map[raft.GroupID]*client.GroupStatus)
		for i := range a.status.Groups {
			states[a.status.Store][a.status.Groups[i].Group] = &a.status.Groups[i]
		}
	}
	return states
}

// readyByStatus judges all groups from two statuses of each server, because asking each group's leader takes about ten
// connections and wakes the group. It returns the groups that are certainly ready. The others need checkGroup. In
// a shard, all members must be ready.
func (g *adminCall) readyByStatus(ids []raft.ServerID, shards admin.ShardsByGroup) map[raft.GroupID][]readyMember {
	timeout := min(manyGroupsStatusTimeout, g.flags.timeout)
	earlier := indexReplicas(askAllMembers(g.conf, 0, timeout))
	sleep(g.ctx, 2*g.conf.Timing.HeartbeatInterval) // Followers need this time to learn the commit index.
	later := indexReplicas(askAllMembers(g.conf, 0, timeout))
	ready := judgeReady(earlier, later, ids, g.conf.Timing.ElectionTimeoutMax)
	if len(ids) > 0 && len(shards) > 0 {
		whole := judgeReady(earlier, later, nil, g.conf.Timing.ElectionTimeoutMax)
		for group := range shards {
			ready[group] = whole[group]
		}
	}
	return ready
}

// judgeReady returns the groups whose leader has stayed in its term and has a majority, and in which the given servers,
// or all members, follow it and have executed its earlier log.
func judgeReady(earlier, later replicaStates, ids []raft.ServerID, silenceMax time.Duration) map[raft.GroupID][]readyMember {
	ready := make(map[raft.GroupID][]readyMember)
	for store, groups := range earlier {
		for group, then := range groups {
			now := later[store][group]
			if then.Role != raft.RoleLeader.String() || now == nil || now.Role != then.Role || now.Term != then.Term ||
				now.Membership.Membership.Changing() || now.Membership.Index > now.Commit {
				continue
			}
			follows := func(m raft.Member) bool {
				r := later[m.Store][group]
				heard := m.Store == store || slices.ContainsFunc(now.Progress, func(p client.Progress) bool {
					return p.Store == m.Store && p.Silent < silenceMax
				})
				return heard && r != nil && r.Term == now.Term && r.Leader == now.Leader && !r.Checks.Quarantined &&
					!r.LostData && replicaHealth(*r).NotReady(then.Next-1) == ""
			}
			voters := now.Membership.Membership.Voters
			all := len(slices.DeleteFunc(slices.Clone(voters), follows)) < (len(voters)+1)/2
			members := []readyMember{}
			for _, m := range now.Membership.Membership.Members() {
				if len(ids) > 0 && !slices.Contains(ids, m.ID) {
					continue
				}
				if all = all && follows(m); all {
					members = append(members, readyMember{ID: m.ID, Role: later[m.Store][group].Role, Applied: later[m.Store][group].Applied})
				}
			}
			if all {
				ready[group] = members
			}
		}
	}
	return ready
}
