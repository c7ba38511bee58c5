package placement

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// lane lets only one step of some kind run at a time, with exponential backoff after failures.
type lane struct {
	busy  bool
	retry retry
}

func (l *lane) end(now, timeout time.Duration, err error) {
	l.busy = false
	if err == nil {
		l.retry.attempts = 0
	}
	l.retry.postpone(now, timeout) // Wait even after a success, because the server needs a moment to see the outcome.
}

// startIn starts a step, unless l is already running a step or is backing off.
func (r *Reconciler) startIn(l *lane, step Step) {
	switch {
	case l.busy:
	case r.now < l.retry.at:
		r.checkAt = min(r.checkAt, l.retry.at)
	default:
		l.busy, r.steps = true, append(r.steps, step)
	}
}

// checkSoon schedules another call to Steps shortly. Use it to wait for a change that causes no event.
func (r *Reconciler) checkSoon() { r.checkAt = min(r.checkAt, r.now+r.config.Timeout/16) }

// founding tracks this server's progress in bootstrapping or joining the catalog's group.
type founding struct {
	lane
	markCurrent bool         // group 1 has caught up (Confirm succeeded), so its CatalogMark is current
	isFounder   bool         // this process run has opened the catalog as its initial member
	doubted     raft.StoreID // the local catalog's initial member, if group 1's CatalogMark names a different one
	disproved   raft.StoreID // the value of doubted when the last Confirm of group 1 succeeded
}

func (r *Reconciler) endFoundingStep(step Step, err error) {
	f := &r.founding
	f.end(r.now, r.config.Timeout, err)
	switch {
	case err != nil:
	case step.Action == Confirm && step.Group == catalog.Group:
		r.current = true
	case step.Action == Confirm:
		f.markCurrent, f.disproved = true, f.doubted
	case step.Action == Open:
		f.isFounder = step.Founders != nil
	case step.Action == Destroy:
		f.doubted, f.disproved = raft.StoreID{}, raft.StoreID{}
	}
}

// reconcileCatalog starts the next step that opens this server's replica of the catalog, or registers the server in it.
// It returns the catalog's state, or nil until the replica has caught up once.
func (r *Reconciler) reconcileCatalog() *catalog.State {
	// Read group 1 after the catalog, so that group 1's CatalogMark is at least as new as this server's replica of the catalog.
	own, first := r.server.Replica(catalog.Group), r.server.Replica(raft.DefaultGroup)
	mark, f := first.Mark, &r.founding
	if removed := first.Status.Refused.Reason == raft.RefusalRemoved; removed != r.removed {
		r.removed, r.seenRevision = removed, 0
	}
	switch {
	case r.current && mark.Cluster != r.config.Cluster:
		// A restore has kept the cluster's id, and the catalog was ready before group 1's jump cleared the id in the mark.
		r.adoptRestored(&own, &first)
	case r.current:
	case mark.IsZero():
		return nil
	case mark.Cluster != r.config.Cluster:
		r.adoptRestored(&own, &first)
		return nil
	case !own.Open && !own.Stored && !f.markCurrent:
		r.startIn(&f.lane, Step{Action: Confirm, Group: raft.DefaultGroup})
		return nil
	case !own.Open:
		r.openCatalog(&own, &first)
		return nil
	case !mark.Active && r.removed: // Give up leadership: a new catalog may have replaced this one on the same servers.
		if isLeader(&own) {
			r.startIn(&r.controller.mirror, Step{Action: Transfer, Group: catalog.Group})
		}
		return nil
	case !mark.Active:
		r.found(&own, &first)
		return nil
	default:
		r.startIn(&f.lane, Step{Action: Confirm, Group: catalog.Group})
		return nil
	}
	state := r.server.Catalog()
	// A removed server registers only while it leads the catalog. Otherwise its replica would never receive the result.
	if !r.removed || isLeader(&own) {
		r.register(state, &first)
	}
	return state
}

// adoptRestored makes a catalog that came from a backup the catalog of this cluster.
func (r *Reconciler) adoptRestored(own, first *wire.PlacedReplica) {
	switch {
	case !first.Mark.Active:
	case own.Stored:
		r.startIn(&r.founding.lane, Step{Action: Open, Group: catalog.Group})
	case own.Open && isLeader(first):
		mark := wire.CatalogMark{Cluster: r.config.Cluster, Founder: own.Founder, Active: true}
		r.startIn(&r.founding.lane, Step{Action: Activate, Group: raft.DefaultGroup, Mark: mark})
	}
}

func (r *Reconciler) openCatalog(own, first *wire.PlacedReplica) {
	step := Step{Action: Open, Group: catalog.Group}
	if mark := first.Mark; !mark.Active && !own.Stored && mark.Founder == r.config.Self.ID {
		self, _ := first.Status.Membership.Member(r.config.Self.Server)
		step.Founders = []raft.Member{{ID: r.config.Self.Server, Address: self.Address}}
	}
	r.startIn(&r.founding.lane, step)
}

// found continues the bootstrap of a catalog: it adds the voters of the default group, and then marks the catalog as
// active. It destroys a replica from an abandoned bootstrap, which is safe because an inactive catalog is empty.
func (r *Reconciler) found(own, first *wire.PlacedReplica) {
	mark, f := first.Mark, &r.founding
	r.checkSoon()
	switch {
	case own.Status.Born && own.Founder != mark.Founder && f.disproved != own.Founder:
		if !f.busy {
			f.doubted = own.Founder
		}
		r.startIn(&f.lane, Step{Action: Confirm, Group: raft.DefaultGroup})
	case own.Status.Born && own.Founder != mark.Founder, !own.Status.Born && mark.Founder == r.config.Self.ID && !f.isFounder && f.markCurrent:
		r.startIn(&f.lane, Step{Action: Destroy, Group: catalog.Group})
	case isStable(&own.Status) && isStable(&first.Status):
		change := changeTowards(&own.Status, raft.Membership{Voters: first.Status.Membership.Voters})
		mark.Active = true
		if len(change.Changes) == 0 && isLeader(first) {
			r.startIn(&f.lane, Step{Action: Activate, Group: raft.DefaultGroup, Mark: mark})
		} else if len(change.Changes) > 0 && isLeader(own) {
			r.startIn(&r.controller.mirror, Step{Action: Change, Group: catalog.Group, Change: change})
		}
	}
}

// register proposes the default group's members, and this server's zone and kinds, if the catalog's copy is out of
// date. Every server proposes the members, because the default group's leader may be too new to be in the catalog.
func (r *Reconciler) register(state *catalog.State, first *wire.PlacedReplica) {
	var c catalog.Command
	status := &first.Status
	if state.Cluster != r.config.Cluster || state.ServersIndex < status.MembershipIndex || len(state.Servers) == 0 {
		if isStable(status) {
			c.Servers = &catalog.Servers{Cluster: r.config.Cluster, Index: status.MembershipIndex}
			for _, m := range status.Membership.Members() {
				c.Servers.Members = append(c.Servers.Members, catalog.Server{
					Store: catalog.StoreOf(m), Address: m.Address, Voter: status.Membership.IsVoter(m.ID, m.Store),
				})
			}
		} else {
			r.checkSoon()
		}
	}
	kinds := r.kindsAndHints(state)
	if s := state.Server(r.config.Self.Server); state.Knows(r.config.Self) &&
		(!s.Registered || s.Zone != r.config.Zone || !slices.Equal(s.Kinds, kinds)) {
		c.Register = &catalog.Register{Store: r.config.Self, Zone: r.config.Zone, Kinds: kinds}
	}
	if c.Servers != nil || c.Register != nil {
		r.startIn(&r.founding.lane, Step{Action: Propose, Group: catalog.Group, Command: c})
	}
}
