package inspect

import (
	"context"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/fitness"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

// manyGroupsStatusTimeout is how long `member wait` waits for the status of a server with many groups.
const manyGroupsStatusTimeout = 20 * time.Second

// requiredServers returns the servers that must be ready in a group, or nil if all its members must be.
type requiredServers func(raft.GroupID) []raft.ServerID

// replicaStates holds the status of each replica, by store and group. It omits servers that did not answer or are stopping.
type replicaStates map[raft.StoreID]map[raft.GroupID]*client.GroupStatus

func indexReplicas(answers []Answer) replicaStates {
	states := make(replicaStates)
	for _, a := range answers {
		if a.Err != nil || a.Status.Stopping || a.Status.Server != a.ID {
			continue
		}
		states[a.Status.Store] = make(map[raft.GroupID]*client.GroupStatus)
		for i := range a.Status.Groups {
			states[a.Status.Store][a.Status.Groups[i].Group] = &a.Status.Groups[i]
		}
	}
	return states
}

// readyByStatus checks all groups with just two status requests per server, because asking each group's leader takes
// about ten connections and wakes the group. It returns the groups that are certainly ready. The others need checkGroup.
func (r Readiness) readyByStatus(ctx context.Context, required requiredServers) map[raft.GroupID][]ReadyMember {
	timeout := min(manyGroupsStatusTimeout, r.Timeout)
	earlier := indexReplicas(r.askAllMembers(0, timeout))
	clock.Sleep(ctx, 2*r.Config.Timing.HeartbeatInterval) // Let the followers learn the commit index.
	later := r.askAllMembers(0, timeout)
	ready := judgeReady(earlier, indexReplicas(later), required, r.Config.Timing.ElectionTimeoutMax)
	for group := range r.obstaclesOfGroups(later) {
		delete(ready, group)
	}
	for _, a := range later {
		for i := range a.Status.Groups {
			if g := &a.Status.Groups[i]; r.checkAccepts(a.ID, g) != nil {
				delete(ready, g.Group)
			}
		}
	}
	return ready
}

// judgeReady compares two rounds of statuses, and returns the groups that are ready. The leader must have stayed in its
// term and have a majority. The required servers must follow it, and must have executed all entries that it had in the
// earlier round.
func judgeReady(earlier, later replicaStates, required requiredServers, silenceMax time.Duration) map[raft.GroupID][]ReadyMember {
	ready := make(map[raft.GroupID][]ReadyMember)
	for store, groups := range earlier {
		for group, then := range groups {
			now := later[store][group]
			if !isSteadyLeader(then, now) {
				continue
			}
			follows := func(m raft.Member) bool {
				heard := m.Store == store || slices.ContainsFunc(now.Progress, func(p client.Progress) bool {
					return p.Store == m.Store && p.Silent < max(silenceMax, now.RaisedTimeout)
				})
				return heard && hasCaughtUp(m.ID, later[m.Store][group], now, then.Next-1)
			}
			voters := now.Membership.Membership.Voters
			all := len(slices.DeleteFunc(slices.Clone(voters), follows)) < (len(voters)+1)/2
			ids, members := required(group), []ReadyMember{}
			for _, m := range now.Membership.Membership.Members() {
				if len(ids) > 0 && !slices.Contains(ids, m.ID) {
					continue
				}
				if all = all && follows(m); all {
					g := later[m.Store][group]
					members = append(members, ReadyMember{ID: m.ID, Role: g.Role, Applied: g.Applied, Unchecked: uncheckedEntries(g)})
				}
			}
			if all {
				ready[group] = members
			}
		}
	}
	return ready
}

// isSteadyLeader reports whether a replica was the leader of the same term at both times, and has no membership change in
// progress.
func isSteadyLeader(then, now *client.GroupStatus) bool {
	return then.Role == raft.RoleLeader.String() && now != nil && now.Role == then.Role && now.Term == then.Term &&
		!now.Membership.Membership.Changing() && now.Membership.Index <= now.Commit
}

// hasCaughtUp reports whether a replica is healthy, follows the leader, and has executed the log up to index.
func hasCaughtUp(id raft.ServerID, r, leader *client.GroupStatus, index raft.Index) bool {
	if r == nil || r.Term != leader.Term || r.Leader != leader.Leader {
		return false
	}
	return remote.Judge(id, *r).Gate == fitness.Proceed && r.Applied >= index
}
