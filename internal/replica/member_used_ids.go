package replica

import (
	"slices"
	"sync"

	"github.com/oarlock/oarlock/raft"
)

// UsedIDs has the ids of the other servers that are or were members of the default group (design/members.md#removed-servers).
// It is safe for concurrent use.
type UsedIDs struct {
	mu      sync.Mutex
	seen    []raft.ServerID // by this process run, in ascending order
	earlier []raft.ServerID
	history string // to which earlier belongs
}

// SetEarlier adds the ids from before this process run. A server that joins does not know yet if their history is its own.
func (u *UsedIDs) SetEarlier(history string, ids []raft.ServerID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.history, u.earlier = history, ids
}

// Get returns the ids in ascending order. history is that of the default group, or "" if it has none yet.
func (u *UsedIDs) Get(history string) []raft.ServerID {
	if history == "" {
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	ids := slices.Clone(u.seen)
	if history == u.history {
		ids = append(ids, u.earlier...)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// note adds the members of a committed membership.
func (u *UsedIDs) note(m raft.Membership, self raft.ServerID, store raft.StoreID) {
	if _, isMember := m.Find(self, store); !isMember {
		return // The membership may come from a backup, whose servers must be able to join the restored cluster.
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	// A server that is only wanted has not joined, because its addition can be aborted.
	for _, member := range slices.Concat(m.Voters, m.Outgoing, m.Learners) {
		if at, isKnown := slices.BinarySearch(u.seen, member.ID); !isKnown && member.ID != self {
			u.seen = slices.Insert(u.seen, at, member.ID)
		}
	}
}

// noteUsedIDs passes the committed ones among the memberships to the server's UsedIDs.
func (r *Replica) noteUsedIDs(memberships []raft.MembershipAt) {
	for _, at := range memberships {
		if r.group.ID == raft.DefaultGroup && at.Index <= r.commit {
			r.shared.UsedIDs.note(at.Membership, r.shared.identity.Server, r.shared.identity.Store)
		}
	}
}
