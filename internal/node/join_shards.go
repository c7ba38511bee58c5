package node

import (
	"context"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// knowsCatalog reports whether the server knows that its cluster has a catalog. The argument first is the default group's status.
// That status may not show the catalog just after a start, so the function also looks for the catalog's label in the store.
func knowsCatalog(s *server.Server, first server.GroupStatus) bool {
	if first.Upgrade.Catalog {
		return true
	}
	label, _ := internals.Of(s).Label(catalog.Group) // Ignore the error: package shardhost reports an unreadable label.
	return label != nil
}

// hasJoined reports whether first, the local status of the default group, lists self as a voter. With mayLearn, being
// a learner is enough, unless a membership change is in progress. That holds for a spare, and in a cluster with shards.
func hasJoined(first server.GroupStatus, self raft.Member, mayLearn bool) bool {
	_, member := first.Membership.Find(self.ID, self.Store)
	return !first.Removed && (first.Membership.IsVoter(self.ID, self.Store) || member && mayLearn && !first.Membership.Changing())
}

// finishJoin completes a join that was interrupted after the default group had added this server. It waits until the
// catalog and the shards reflect that change too. It does nothing if no join is pending.
func (n *Node) finishJoin(ctx context.Context, self raft.Member) error {
	dir := n.spec.Self.Dir
	if joining, err := dir.Joining(); err != nil || !joining {
		return err
	}
	if err := n.requireMembership(ctx, self, raft.Membership{}); err != nil {
		return err
	}
	// This store is already a member of the default group, so the request only waits for the catalog and the shards.
	if err := retry(ctx, func() error { return n.joinGroups(ctx, raft.Change{Kind: raft.ChangeReplace, Member: self}) }); err != nil {
		return err
	}
	return dir.EndJoin()
}

// joinHasEnded reports whether a repeated Join has nothing left to do, and nothing to wait for.
func (s *Server) joinHasEnded(self raft.Member) bool {
	first, _ := s.GroupStatus(raft.DefaultGroup)
	if _, member := first.Membership.Find(self.ID, self.Store); !member {
		return false
	} else if !knowsCatalog(s.Server, first) {
		return first.Membership.IsVoter(self.ID, self.Store) || s.spec.Self.Spare && !first.Membership.Changing()
	}
	state, store := s.shards.Catalog(), catalog.StoreOf(self)
	if state == nil || !state.Knows(store) || !state.Server(self.ID).Registered {
		return false
	}
	own := internals.Of(s).Replica(catalog.Group).Status.Membership
	return !own.Changing() && !slices.ContainsFunc(state.Groups, func(r *catalog.Record) bool {
		return r.IsCurrent() && slices.ContainsFunc(r.Members, func(m catalog.Store) bool { return m.Server == self.ID && m != store })
	})
}
