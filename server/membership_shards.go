package server

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// deadAfterTimeouts is how many election timeouts a server must be silent before a removal treats it as dead.
const deadAfterTimeouts = 5

// removal describes what a change of the default group would do to the shards, by this server's copy of the catalog
// (decision 111).
type removal struct {
	state      *catalog.State
	removed    []raft.ServerID
	running    map[raft.ServerID]bool
	endangered []*catalog.Record // the running shards that would lose their majority
}

// removalOf examines a change. The result is zero unless this replica leads the default group, and could start the change.
func (c *membershipChanges) removalOf(change raft.MembershipChange) removal {
	r := c.r
	v := removal{state: r.shared.catalogCopy()}
	for _, one := range change.Changes {
		if one.Kind == raft.ChangeRemove {
			v.removed = append(v.removed, one.Member.ID)
		}
	}
	if r.group.ID != raft.DefaultGroup || v.state == nil || len(v.removed) == 0 {
		return removal{}
	}
	plan, err := r.node.PlanMembership(r.now, change)
	if err != nil || plan.Refused != nil || plan.From.Membership.Holds(change.Changes) {
		return removal{} // The Node answers the request.
	}
	v.running = map[raft.ServerID]bool{r.shared.identity.Server: true}
	for _, p := range r.node.Status().Progress {
		if p.Left == 0 && min(p.Silent, r.now-r.upgrades.leader.electedAt) < deadAfterTimeouts*r.group.ElectionTimeoutMax {
			v.running[p.ID] = true
		}
	}
	for _, record := range v.state.Groups {
		if v.endangers(record) {
			v.endangered = append(v.endangered, record)
		}
	}
	return v
}

func (v removal) stays(id raft.ServerID) bool {
	return v.running[id] && !slices.Contains(v.removed, id)
}

// endangers also considers the wanted servers, because a move to them may complete at any moment.
func (v removal) endangers(r *catalog.Record) bool {
	members := make([]raft.ServerID, len(r.Members)) // 0 stands for a store that has left the cluster
	for i, m := range r.Members {
		if v.state.Knows(m) {
			members[i] = m.Server
		}
	}
	runs := func(id raft.ServerID) bool { return v.running[id] }
	return r.Phase == catalog.Active && isMajority(members, runs) &&
		(!isMajority(members, v.stays) || isMajority(r.Wanted, runs) && !isMajority(r.Wanted, v.stays))
}

func isMajority(servers []raft.ServerID, counts func(raft.ServerID) bool) bool {
	count := 0
	for _, id := range servers {
		if counts(id) {
			count++
		}
	}
	return 2*count > len(servers)
}

// hasServerFor reports whether a remaining server has the shard, or may be able to take it.
func (v removal) hasServerFor(r *catalog.Record) bool {
	for id := range v.running {
		if s := v.state.Server(id); v.stays(id) && (s == nil || !s.Registered || s.Accepts(r.Kind) || slices.Contains(r.Members, s.Store)) {
			return true
		}
	}
	return false
}

// refusal returns an error if waiting cannot save a shard.
func (v removal) refusal() error {
	for _, r := range v.endangered {
		if !v.hasServerFor(r) {
			return fmt.Errorf("%w: the shard %s/%d would lose all its running replicas, and no other member can take it; first add or start "+
				"a server that has the kind %q", ErrChangeUnsafe, r.Set, r.Shard, r.Kind)
		}
	}
	return nil
}

// vacate returns ErrBusy while a change would take the majority of a running shard, and makes the shards leave the removed
// servers. Clients repeat the request until it succeeds.
func (c *membershipChanges) vacate(change raft.MembershipChange) error {
	v := c.removalOf(change)
	if len(v.endangered) == 0 {
		return nil
	}
	(*c.r.shared.shardHost.Load()).(vacater).Vacate(v.removed)
	return fmt.Errorf("%w: %w: %d shards would lose their majority, so they first move away from servers %v; keep those servers running, "+
		"and repeat the request; if the shards do not move, see `oarlock group list --problems`", ErrBusy, raft.ErrChangeEarly, len(v.endangered), v.removed)
}
