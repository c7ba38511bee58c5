package main

import (
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// replicaKey identifies one server's replica of one group.
type replicaKey struct {
	server raft.ServerID
	group  raft.GroupID
}

// replicaAnswer is the status of one replica, and the store on which its server runs.
type replicaAnswer struct {
	replicaKey
	store  raft.StoreID
	status client.GroupStatus
}

// findConflicts looks for signs that a group has diverged into two histories, and returns notes for the affected
// replicas. It ignores replicas that are not bootstrapped or were removed, because they take no part in the group.
func findConflicts(answers []memberAnswer) map[replicaKey][]string {
	groups := make(map[raft.GroupID][]replicaAnswer)
	for _, a := range answers {
		for _, g := range a.status.Groups {
			if a.err == nil && g.Born && !g.Removed {
				groups[g.Group] = append(groups[g.Group], replicaAnswer{replicaKey{a.id, g.Group}, a.status.Store, g})
			}
		}
	}
	notes := make(map[replicaKey][]string)
	for _, replicas := range groups {
		noteTwoLeaders(replicas, notes)
		noteUnrecognizedStores(replicas, notes)
	}
	return notes
}

func noteTwoLeaders(replicas []replicaAnswer, notes map[replicaKey][]string) {
	var leaders []replicaKey
	var named []string
	for _, r := range replicas {
		// In older versions, a stopped replica keeps reporting the role that it had when it stopped.
		if r.status.Role == raft.RoleLeader.String() && r.status.Fenced == "" {
			leaders = append(leaders, r.replicaKey)
			named = append(named, fmt.Sprintf("server %d in term %d", r.server, r.status.Term))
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
func noteUnrecognizedStores(replicas []replicaAnswer, notes map[replicaKey][]string) {
	var newest replicaAnswer
	for i, r := range replicas {
		if i == 0 || r.status.Membership.Index > newest.status.Membership.Index {
			newest = r
		}
	}
	for _, r := range replicas {
		known, other := false, raft.StoreID{}
		for _, m := range newest.status.Membership.Membership.Members() {
			if m.ID == r.server {
				known = known || m.Store == r.store
				other = m.Store
			}
		}
		if known || other.IsZero() || r.store.IsZero() {
			continue
		}
		notes[r.replicaKey] = append(notes[r.replicaKey], fmt.Sprintf(
			"unrecognized store: server %d expects server %d to have store %s, not %s; stop the server, and move its data "+
				"directory away without deleting it; then run `oarlock join`, start the server, and run `oarlock member replace`",
			newest.server, r.server, other, r.store))
	}
}
