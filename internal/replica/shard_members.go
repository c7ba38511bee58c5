package replica

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// deadAfterTimeouts is how many election timeouts a server must be silent before a removal treats it as dead.
const deadAfterTimeouts = 5

// removal describes what a change of the default group would do to the shards, by this server's copy of the catalog
// (design/shards.md#hints).
type removal struct {
	state             *catalog.State
	removed, replaced []raft.ServerID
	running           map[raft.ServerID]bool
	endangered        []*catalog.Record // the running shards that must move before the removal
}

// removalOf examines a change. The result is zero unless this replica leads the default group, and could start the change.
func (c *membershipChanges) removalOf(change raft.MembershipChange) removal {
	r := c.r
	v := removal{state: r.shared.CatalogCopy()}
	for _, one := range change.Changes {
		if _, has := r.membership.Find(one.Member.ID, one.Member.Store); one.Kind == raft.ChangeReplace && !has {
			v.replaced = append(v.replaced, one.Member.ID)
		} else if one.Kind == raft.ChangeRemove {
			v.removed = append(v.removed, one.Member.ID)
		}
	}
	if r.group.ID != raft.DefaultGroup || v.state == nil || len(v.removed)+len(v.replaced) == 0 {
		return removal{}
	}
	plan, err := r.node.PlanMembership(r.now, change)
	if err != nil || plan.Refused != nil || plan.From.Membership.Holds(change.Changes) {
		return removal{} // The Node answers the request.
	}
	v.running = map[raft.ServerID]bool{r.shared.identity.Server: true}
	for _, p := range r.node.Status().Progress {
		// Skip the new store of a replacement that has begun, which has the id of the old one.
		isNew := slices.Contains(v.replaced, p.ID) && !v.state.Knows(catalog.Store{Server: p.ID, ID: p.Store})
		if p.Left == 0 && !isNew && min(p.Silent, r.now-r.upgrades.leader.electedAt) < deadAfterTimeouts*r.timeoutMax() {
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

// endangers reports whether the removal takes the majority of a running shard.
func (v removal) endangers(r *catalog.Record) bool {
	return v.breaks(r, func(servers []raft.ServerID) bool { return isMajority(servers, v.stays) })
}

// strands reports whether the removals and replacements together take all running replicas of a running shard.
func (v removal) strands(r *catalog.Record) bool {
	return v.breaks(r, func(servers []raft.ServerID) bool {
		return slices.ContainsFunc(servers, func(id raft.ServerID) bool { return v.stays(id) && !slices.Contains(v.replaced, id) })
	})
}

// breaks reports whether a shard runs, and its servers fail a test. It also considers the wanted servers, because a move to
// them may complete at any moment.
func (v removal) breaks(r *catalog.Record, survives func([]raft.ServerID) bool) bool {
	members := make([]raft.ServerID, len(r.Members)) // 0 stands for a store that has left the cluster
	for i, m := range r.Members {
		if v.state.Knows(m) {
			members[i] = m.Server
		}
	}
	runs := func(id raft.ServerID) bool { return v.running[id] }
	shardRuns := r.Phase == catalog.Active && isMajority(members, runs)
	if !shardRuns {
		return false
	}
	if !survives(members) {
		return true
	}
	moveMayComplete := isMajority(r.Wanted, runs)
	return moveMayComplete && !survives(r.Wanted)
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
		s := v.state.Server(id)
		// A server names its kinds of shards only when it registers.
		mayAccept := s == nil || !s.Registered || s.Accepts(r.Kind)
		if v.stays(id) && mayAccept {
			return true
		}
	}
	return slices.ContainsFunc(r.Members, func(m catalog.Store) bool { return v.state.Knows(m) && !slices.Contains(v.removed, m.Server) })
}

// refusal returns an error if waiting cannot save a shard.
func (v removal) refusal() error {
	for _, r := range v.endangered {
		if !v.hasServerFor(r) {
			return fmt.Errorf("%w: the shard %s/%d would lose all its running replicas, and no other member can take it; first add or start "+
				"a server that has the kind %q", wire.ErrChangeUnsafe, r.Set, r.Shard, r.Kind)
		}
	}
	return nil
}

// delayReplacement returns ErrBusy while a replacement would strand a shard. It neither refuses nor moves shards, because the
// old store has usually just died, and will soon count as dead.
func (v removal) delayReplacement() error {
	if len(v.replaced) == 0 || !slices.ContainsFunc(v.state.Groups, v.strands) {
		return nil
	}
	return fmt.Errorf("%w: %w: the old stores of servers %v seem to run, and a shard would lose all its running replicas; drain those "+
		"servers first, or stop them to give up the shard", wire.ErrBusy, raft.ErrChangeEarly, v.replaced)
}

// vacate returns ErrBusy while a change would take the majority of a running shard, and makes the shards leave the removed
// servers. Clients repeat the request until it succeeds.
func (c *membershipChanges) vacate(change raft.MembershipChange) error {
	v := c.removalOf(change)
	if len(v.endangered) == 0 {
		return v.delayReplacement()
	}
	(*c.r.shared.shardHost.Load()).(vacater).Vacate(v.removed)
	return fmt.Errorf("%w: %w: %d shards would lose their majority, so they first move away from servers %v; keep those servers running, "+
		"and repeat the request; if the shards do not move, see `oarlock group list --problems`", wire.ErrBusy, raft.ErrChangeEarly, len(v.endangered), v.removed)
}
