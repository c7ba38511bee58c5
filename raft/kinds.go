package raft

import "fmt"

// kindMax is the highest entry kind that this version can execute.
const kindMax = KindRollback

// CheckKindSupported checks that it is safe to propose an entry of the given kind. Call it on the leader for any kind above
// KindSession, because an older replica stops at a kind that it does not know. Every member, including learners, must
// be reachable, support the kind, and have saved the log up to the index saved. The error names a member that does not.
func (n *Node) CheckKindSupported(kind Kind, saved Index) error {
	if n.role != RoleLeader {
		return ErrNotLeader
	}
	for _, m := range n.membership().Members() {
		switch {
		case n.isSelf(m):
		case !n.isReachable(m):
			return fmt.Errorf("server %d is unreachable: start it, or remove it from the group", m.ID)
		case max(n.leadership.progressOf(m.ID, m.Store).kindMax, KindSession) < kind:
			return fmt.Errorf("server %d has not reported that it supports %s entries: upgrade it", m.ID, kind)
		case n.leadership.progressOf(m.ID, m.Store).match < saved:
			return fmt.Errorf("server %d has not saved entry %d: check its disk and its network", m.ID, saved)
		}
	}
	return nil
}
