package placement

import (
	"cmp"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// reconcileShard compares one replica with its record. It starts a step, makes the task wait, or ends the task.
func (r *Reconciler) reconcileShard(state *catalog.State, t *task) {
	record, replica, self := state.Record(t.id), r.server.Replica(t.id), r.config.Self
	delete(r.changing, t.id)
	t.state = 0
	r.noteOwnFailure(record, &replica, t)
	switch {
	case r.removed:
		if isLeader(&replica) {
			r.transferAfterPause(t, r.remainingVoter(state, &replica.Status), true)
		}
	case r.dropLeftover(state, record, t):
	case record != nil && record.Phase == catalog.Deleted && record.IsLeaver(self):
		r.start(t, Step{Action: Destroy, Info: record.Info()})
	case replica.Open && state.HasEnded(t.id):
		// Stop the replica of a deleted or replaced group, even if the catalog does not list this store as a holder. That
		// happens if the server left the cluster and was added back.
		r.start(t, Step{Action: Retire})
	case record == nil, record.Phase == catalog.Deleted: // Data that the catalog does not list for this store is kept.
	case record.Phase == catalog.Retired:
		if replica.Stored {
			r.start(t, Step{Action: Retire})
		}
	case record.Phase == catalog.Recovering: // Only open the replica: its members must not change until it has its data.
		if !replica.Open && record.Needs(self) {
			r.seed(state, record, t)
		}
	case isLeader(&replica):
		// Do the leader's work even if the catalog says that this store must erase its replica. An old wish may have made
		// this store a voter, and only the leader can report that.
		r.lead(state, record, &replica, t)
	case record.IsLeaver(self) && !(t.eraseRefused && replica.Stored):
		r.start(t, Step{Action: Erase, Info: record.Info(), At: record.At, revision: record.Revision})
	case !replica.Open:
		// Open the replica if the record needs it. Also open a stored replica that has refused an erasure, because it may be
		// a voter, and a restored replica that the catalog does not list yet.
		if record.Needs(self) || replica.Stored && (t.eraseRefused || state.IsLost(record)) {
			r.start(t, openingOf(state, record, self))
		}
	}
	if t.state == 0 {
		delete(r.tasks, t.id)
	}
}

// seed creates the replica of a recovered shard, once this server's replica of the old group has stopped.
func (r *Reconciler) seed(state *catalog.State, record *catalog.Record, t *task) {
	if r.server.Replica(record.Seed.From).Open {
		r.delay(t)
		return
	}
	r.start(t, Step{Action: Open, Info: record.Info(), Seed: record.Seed, At: record.At, Address: state.Server(r.config.Self.Server).Address})
}

func (r *Reconciler) start(t *task, step Step) {
	step.Group, t.state = t.id, taskBusy
	r.steps = append(r.steps, step)
	r.running++
}

// openingOf returns the step that opens a replica, and that creates the group if it is new.
func openingOf(state *catalog.State, record *catalog.Record, self catalog.Store) Step {
	step := Step{Action: Open, Info: record.Info()}
	switch founders := foundersOf(state, record, self); {
	case !record.BeginsHigh():
		step.Founders = founders
	case founders != nil && record.Leader == self.Server:
		step.Seed, step.Address = new(catalog.Seed), state.Server(self.Server).Address
	}
	return step
}

// foundersOf returns the initial members if this store may bootstrap the group. A new store of the same server may not:
// the old one may have bootstrapped the group already.
func foundersOf(state *catalog.State, record *catalog.Record, self catalog.Store) (founders []raft.Member) {
	if record.Phase != catalog.Creating || !slices.Contains(record.Members, self) {
		return nil
	}
	for _, m := range record.Members {
		if !state.Knows(m) {
			return nil // Do not bootstrap: an initial member has left, so the controller gives the shard a new group.
		}
		founders = append(founders, state.Server(m.Server).Member())
	}
	return founders
}

// lead takes the next step for a shard that this server leads. In order, it reports the members to the catalog, changes
// them to the wanted servers, and transfers leadership to the preferred leader.
func (r *Reconciler) lead(state *catalog.State, record *catalog.Record, replica *wire.PlacedReplica, t *task) {
	status := &replica.Status
	wanted, complete := wantedMembers(state, record)
	r.noteAbort(record, replica, t)
	if status.Membership.Changing() {
		r.changing[t.id] = true
	}
	switch {
	case complete && addsUnwanted(status.Membership, wanted) && t.retry.attempts%2 == 0:
		r.start(t, Step{Action: Change, Change: raft.MembershipChange{Cancel: true}})
	case !isStable(status) || replica.CommitTerm != status.Term:
		r.delay(t)
	case needsReport(state, record, replica):
		r.outbox.Reports, t.state = append(r.outbox.Reports, reportOf(replica)), taskBusy
	case !complete: // Wait until the controller has replaced the wanted server that has left.
	default:
		// The change is conditional on the membership that the record lists, so an outdated record cannot undo a later move.
		switch change := changeTowards(status, wanted); {
		case len(change.Changes) == 0:
			r.yield(state, record, status, t)
		case r.now < t.changeAt:
			r.delay(t)
		case len(r.changing) >= changesMax:
			t.state, r.blocked = taskBlocked, append(r.blocked, t)
		default:
			r.changing[t.id] = true
			r.start(t, Step{Action: Change, Change: change})
		}
	}
}

// wantedMembers returns the wish as a membership. complete is false if it names a server that the cluster lacks.
func wantedMembers(state *catalog.State, record *catalog.Record) (wanted raft.Membership, complete bool) {
	for _, id := range record.Wanted {
		s := state.Server(id)
		if s == nil {
			return wanted, false
		}
		wanted.Voters = append(wanted.Voters, s.Member())
	}
	return wanted, len(wanted.Voters) > 0
}

// needsReport reports whether the leader must send its membership and position to the catalog. While the group has
// leavers, a new term also needs a report: a leaver whose log ends with an uncommitted entry needs a position from a
// later term to prove that the entry is obsolete.
func needsReport(state *catalog.State, record *catalog.Record, replica *wire.PlacedReplica) bool {
	if record.BeginsHigh() { // The first report admits clients, whose writes must not depend on one disk.
		return len(replica.Status.Membership.Voters) == len(record.Members)
	}
	return record.Phase == catalog.Creating || record.MembersIndex != replica.Status.MembershipIndex || state.IsLost(record) ||
		record.At.Term < replica.CommitTerm && record.HasLeavers()
}

func reportOf(replica *wire.PlacedReplica) catalog.Report {
	s := &replica.Status
	report := catalog.Report{Group: s.Group, Leader: s.ID, MembersIndex: s.MembershipIndex, At: wire.Position{Term: replica.CommitTerm, Index: s.Commit}}
	for _, m := range s.Membership.Members() {
		report.Members = append(report.Members, catalog.StoreOf(m))
	}
	slices.SortFunc(report.Members, func(a, b catalog.Store) int { return cmp.Compare(a.Server, b.Server) })
	return report
}

// yield transfers leadership to the preferred leader once that server is ready.
func (r *Reconciler) yield(state *catalog.State, record *catalog.Record, status *raft.Status, t *task) {
	preferred := state.Server(record.Leader)
	if preferred == nil || preferred.Down || preferred.Store == r.config.Self {
		return
	}
	ready := slices.ContainsFunc(status.Progress, func(p raft.ProgressStatus) bool {
		return p.ID == record.Leader && r.canLead(p) && !p.Distant && !p.Declines
	})
	// A server that has restarted cannot lead without the catalog, and each failed transfer delays the shard's writes.
	ready = ready && r.server.Replica(catalog.Group).Status.Leader != 0
	r.transferAfterPause(t, record.Leader, ready)
}

// transferAfterPause transfers leadership once the target is ready and two election timeouts have passed. The pause
// prevents constant elections if the target has just stepped down, because it is shutting down or was removed too.
func (r *Reconciler) transferAfterPause(t *task, to raft.ServerID, ready bool) {
	if t.transferAt == 0 {
		t.transferAt = r.now + 2*r.config.Timeout
	}
	if !ready || r.now < t.transferAt {
		r.delay(t)
		return
	}
	t.transferAt = 0
	r.start(t, Step{Action: Transfer, To: to})
}
