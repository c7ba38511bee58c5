package inspect

import (
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// ReplicaKey identifies one server's replica of one group.
type ReplicaKey struct {
	Server raft.ServerID
	Group  raft.GroupID
}

// replicaAnswer is the status of one replica, and the store on which its server runs.
type replicaAnswer struct {
	ReplicaKey
	store  raft.StoreID
	Status client.GroupStatus

	fromList bool
}

// FindConflicts looks for signs that a group has diverged into two histories, and returns notes for the affected
// replicas. It ignores replicas that are not bootstrapped or were removed, because they take no part in the group.
func FindConflicts(answers []Answer) map[ReplicaKey][]string {
	groups := make(map[raft.GroupID][]replicaAnswer)
	for _, a := range answers {
		for _, g := range a.Status.Groups {
			if a.Err == nil && g.Born && !g.Removed {
				groups[g.Group] = append(groups[g.Group], replicaAnswer{ReplicaKey{a.ID, g.Group}, a.Status.Store, g, a.FromList})
			}
		}
	}
	notes := make(map[ReplicaKey][]string)
	for _, replicas := range groups {
		if noteHistories(replicas, notes) {
			continue
		}
		noteTwoLeaders(replicas, notes)
		noteUnrecognizedStores(replicas, notes)
	}
	return notes
}

// noteHistories reports whether the replicas have several histories, and lists those on each replica. It blames none: the
// history with more servers, more entries or a leader may be the one that was created by mistake.
func noteHistories(replicas []replicaAnswer, notes map[ReplicaKey][]string) bool {
	servers, commit := make(map[string][]raft.ServerID), make(map[string]raft.Index)
	for _, r := range replicas {
		if history := r.Status.History; history != "" {
			servers[history] = append(servers[history], r.Server)
			commit[history] = max(commit[history], r.Status.Commit)
		}
	}
	if len(servers) < 2 {
		return false
	}
	var listed []string
	for history, ids := range servers {
		listed = append(listed, fmt.Sprintf("one on servers %v (committed up to entry %d)", ids, commit[history]))
	}
	slices.Sort(listed)
	for _, r := range replicas {
		notes[r.ReplicaKey] = append(notes[r.ReplicaKey], fmt.Sprintf("there are %d histories: %s; keep all data directories, "+
			"and check that each server runs on its own disk", len(servers), strings.Join(listed, ", ")))
	}
	return true
}

func noteTwoLeaders(replicas []replicaAnswer, notes map[ReplicaKey][]string) {
	var leaders []ReplicaKey
	var named []string
	for _, r := range replicas {
		if r.Status.Role == raft.RoleLeader.String() {
			leaders = append(leaders, r.ReplicaKey)
			named = append(named, fmt.Sprintf("server %d in term %d", r.Server, r.Status.Term))
		}
	}
	if len(leaders) < 2 {
		return
	}
	for _, r := range leaders {
		notes[r] = append(notes[r], strings.Join(named, " and ")+" report themselves as leader: if this persists, there are two "+
			"histories; stop the server whose store the others do not recognize, and keep its data directory")
	}
}

// noteUnrecognizedStores adds a note for each server whose store differs from the one in the newest membership.
func noteUnrecognizedStores(replicas []replicaAnswer, notes map[ReplicaKey][]string) {
	var newest replicaAnswer
	for i, r := range replicas {
		if i == 0 || r.Status.Membership.Index > newest.Status.Membership.Index {
			newest = r
		}
	}
	for _, r := range replicas {
		known, other := false, raft.StoreID{}
		for _, m := range newest.Status.Membership.Membership.Members() {
			if m.ID == r.Server {
				known = known || m.Store == r.store
				other = m.Store
			}
		}
		if known || other.IsZero() || r.store.IsZero() {
			continue
		}
		notes[r.ReplicaKey] = append(notes[r.ReplicaKey], fmt.Sprintf(
			"unrecognized store: server %d expects server %d to have store %s, not %s; stop the server, and move its data "+
				"directory away without deleting it; then %s",
			newest.Server, r.Server, other, r.store, newStoreAdvice(r.fromList, other)))
	}
}
