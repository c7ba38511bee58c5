package raft

import "fmt"

// kindMax is the highest kind of entry that this version executes.
const kindMax = KindSetBack

// AllExecute returns nil if this server is leader, and every member, learners included, is reachable, has saved the log
// up to saved, and has reported that it executes entries of a kind. Otherwise the error names a member. Ask before you
// propose a kind above KindSession: a replica stops at an entry that it does not know.
func (n *Node) AllExecute(kind Kind, saved Index) error {
	if n.role != RoleLeader {
		return ErrNotLeader
	}
	for _, m := range n.membership().Members() {
		switch {
		case n.isMe(m):
		case !n.hears(m):
			return fmt.Errorf("server %d is unreachable: start it, or remove it from the group", m.ID)
		case max(n.lead.of(m.ID, m.Store).kindMax, KindSession) < kind:
			return fmt.Errorf("server %d has not reported that it supports %s entries: upgrade it", m.ID, kind)
		case n.lead.of(m.ID, m.Store).match < saved:
			return fmt.Errorf("server %d has not saved entry %d: check its disk and its network", m.ID, saved)
		}
	}
	return nil
}
