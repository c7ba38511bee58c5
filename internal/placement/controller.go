package placement

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/spares"
	"github.com/oarlock/oarlock/raft"
)

// The controller's delays, in election timeouts.
const (
	// downAfter is how long a server must be unreachable to count as down. A new leader also waits this long before it
	// marks any server as down.
	downAfter = 5
	// registerWithin is how long planning waits for a new server to report its kinds, so that it gets its share of shards
	// in the first plan.
	registerWithin = 10
)

// controller is the part of a Reconciler that works only on the catalog's leader.
type controller struct {
	mirror, write lane

	term         raft.Term
	leadingSince time.Duration
	serversIndex raft.Index
	serversSince time.Duration
	planned      uint64 // the latest revision for which there was nothing to plan

	silence spares.Clock
	dead    raft.ServerID // see planOptions
}

func (r *Reconciler) control(state *catalog.State) {
	if state == nil || state.Cluster != r.config.Cluster {
		return
	}
	own, c := r.server.Replica(catalog.Group), &r.controller
	if !isLeader(&own) {
		c.dead = 0
		return
	}
	// Check again after a timeout, because no event reports that a server has stopped responding.
	r.checkAt = min(r.checkAt, r.now+r.config.Timeout)
	if c.term != own.Status.Term {
		c.term, c.leadingSince = own.Status.Term, r.now
	}
	if c.serversIndex != state.ServersIndex || c.serversSince == 0 {
		c.serversIndex, c.serversSince = state.ServersIndex, r.now
	}
	// A removed server gives its leadership to a voter that stays. If none is ready, it changes the members itself, because
	// the catalog may have only removed voters.
	if !state.Knows(r.config.Self) {
		if to := r.remainingVoter(state, &own.Status); to != 0 {
			r.startIn(&c.mirror, Step{Action: Transfer, Group: catalog.Group, To: to})
		} else {
			r.mirrorServers(state, &own.Status)
		}
		return
	}
	r.mirrorServers(state, &own.Status)
	r.findDead(state, &own.Status)
	if c.write.busy {
		return
	}
	if down, changed := r.downServers(state, &own.Status); changed {
		r.startIn(&c.write, Step{Action: Propose, Group: catalog.Group, Command: catalog.Command{Reach: &catalog.Reach{Down: down}}})
		return
	}
	awaited := slices.ContainsFunc(state.Servers, func(s catalog.Server) bool { return !s.Registered && !s.Down })
	if c.planned == state.Revision || awaited && r.now < c.serversSince+registerWithin*r.config.Timeout {
		return
	}
	if r.now < c.write.retry.at {
		r.checkAt = min(r.checkAt, c.write.retry.at)
		return
	}
	first := r.server.Replica(raft.DefaultGroup)
	o := planOptions{movesMax: MovesMax, hints: hintsOf(state), dead: c.dead, level: first.Level, restored: first.Jumped || own.Jumped}
	if changes := plan(state, o); len(changes) > 0 {
		r.startIn(&c.write, Step{Action: Propose, Group: catalog.Group, Command: catalog.Command{Place: changes}})
	} else {
		c.planned = state.Revision
	}
}

// findDead updates the dead server. It is not recorded in the catalog, so nothing remains to be undone if the server returns.
func (r *Reconciler) findDead(state *catalog.State, status *raft.Status) {
	if r.config.ReplaceAfter == 0 {
		return
	}
	c := &r.controller
	dead := c.silence.Dead(r.now, r.config.ReplaceAfter, status, state)
	if !isDown(state, dead) {
		dead = 0
	}
	if dead != c.dead {
		c.dead, c.planned = dead, 0
	}
}

// Dead returns the server whose shards this server, as the catalog's leader, is giving to others. It returns 0 if there is none.
func (r *Reconciler) Dead() raft.ServerID { return r.controller.dead }

func isDown(state *catalog.State, id raft.ServerID) bool {
	s := state.Server(id)
	return s != nil && s.Down
}

// remainingVoter returns a reachable voter that stays in the cluster, or zero. If Raft chose the successor, it could pass
// leadership between two removed servers for ever.
func (r *Reconciler) remainingVoter(state *catalog.State, status *raft.Status) raft.ServerID {
	for _, p := range status.Progress {
		stays := state.Knows(catalog.Store{Server: p.ID, ID: p.Store})
		if stays && status.Membership.IsVoter(p.ID, p.Store) && r.canLead(p) {
			return p.ID
		}
	}
	return 0
}

func (r *Reconciler) canLead(p raft.ProgressStatus) bool {
	return p.Ready && !p.Full && p.Silent < r.config.Timeout/2
}

// mirrorServers gives the catalog's group the members and the voters of the default group.
func (r *Reconciler) mirrorServers(state *catalog.State, status *raft.Status) {
	var wanted raft.Membership
	for i := range state.Servers {
		if s := &state.Servers[i]; s.Voter {
			wanted.Voters = append(wanted.Voters, s.Member())
		} else {
			wanted.Learners = append(wanted.Learners, s.Member())
		}
	}
	l := &r.controller.mirror
	if addsUnwanted(status.Membership, wanted) {
		r.startIn(l, Step{Action: Change, Group: catalog.Group, Change: raft.MembershipChange{Cancel: true}})
	}
	change := changeTowards(status, wanted)
	if !isStable(status) || len(change.Changes) == 0 {
		return
	}
	// After a failure, also try each server's change on its own, so that one server that is down does not block the others.
	parts := separableChanges(change.Changes, status.Membership, wanted)
	if r.config.ReplaceAfter > 0 { // A dead voter keeps its vote until the spare has one, so that the number of voters never falls.
		parts = slices.DeleteFunc(slices.Clone(parts), func(c raft.Change) bool {
			return c.Kind == raft.ChangeDemote && isDown(state, c.Member.ID) && len(status.Membership.Voters) <= len(wanted.Voters)
		})
	}
	if turn := l.retry.attempts - 1; turn > 0 && turn%(len(parts)+1) > 0 {
		at := turn%(len(parts)+1) - 1
		change.Changes = parts[at : at+1]
	}
	r.startIn(l, Step{Action: Change, Group: catalog.Group, Change: change})
}

// separableChanges returns the changes that are safe without the others. A removal or demotion is safe once half of
// the wanted voters can vote. Before that, it could shrink the catalog to one removed server. The limit is not a majority,
// because a catalog of two voters would then depend on the removed one.
func separableChanges(changes []raft.Change, current, wanted raft.Membership) []raft.Change {
	voting := 0
	for _, m := range wanted.Voters {
		if current.IsVoter(m.ID, m.Store) {
			voting++
		}
	}
	if 2*voting >= len(wanted.Voters) {
		return changes
	}
	return slices.DeleteFunc(slices.Clone(changes), func(c raft.Change) bool {
		return c.Kind == raft.ChangeRemove || c.Kind == raft.ChangeDemote
	})
}

// downServers returns the servers that have been unreachable for downAfter election timeouts. changed reports whether
// that list differs from the catalog's.
func (r *Reconciler) downServers(state *catalog.State, status *raft.Status) (down []raft.ServerID, changed bool) {
	limit := downAfter * r.config.Timeout
	for i := range state.Servers {
		s := &state.Servers[i]
		silent := s.Store != r.config.Self && !slices.ContainsFunc(status.Progress, func(p raft.ProgressStatus) bool {
			return p.ID == s.Store.Server && p.Store == s.Store.ID && p.Silent < limit
		})
		if silent && r.now < max(r.controller.leadingSince, r.controller.serversSince)+limit {
			silent = s.Down // Keep the recorded state until the server has had time to answer this leader.
		}
		changed = changed || silent != s.Down
		if silent {
			down = append(down, s.Store.Server)
		}
	}
	return down, changed
}
