package sim

import (
	"errors"
	"slices"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// operator carries out the orders of a plan: it looks who leads and who the members are, works out a change, and asks for it, again if it
// is not answered, as whoever minds a cluster does.
type operator struct {
	w *world
}

// Of an order that is refused for now: how often it is given again.
const adminTriesMax = 8

// adminCall is an order on its way.
type adminCall struct {
	*AdminRequest
	w       *world
	group   *groupOracle
	change  raft.MembershipChange
	to      raft.ServerID
	tries   int
	ended   bool
	replica *replica // that was asked last
	term    raft.Term
}

// submit carries out an order.
func (p *operator) submit(o *AdminRequest) {
	w := p.w
	if w.faultsEnded || o.Group >= len(w.oracle.groups) {
		return
	}
	if o.Kind == AdminReplace {
		p.replaceServer(o)
		return
	}
	q := &adminCall{AdminRequest: o, w: w, group: w.oracle.groups[o.Group]}
	q.send()
}

// claimedLeader is the replica that leads a group, as far as anybody can tell from outside.
func (w *world) claimedLeader(g int) *replica {
	if h := w.faultTarget(&Fault{Server: leaderServer, N: g}); h != nil {
		return h.replicas[g]
	}
	return nil
}

// send asks whoever leads.
func (q *adminCall) send() {
	w := q.w
	if q.ended || w.faultsEnded || w.failure != nil {
		return
	}
	if q.tries++; q.tries > adminTriesMax {
		return
	}
	r := w.claimedLeader(q.Group)
	if r == nil || !r.seen.born {
		q.retryLater()
		return
	}
	q.replica, q.term = r, r.seen.term
	switch q.Kind {
	case AdminTransfer:
		q.requestTransfer(r)
	case AdminStepDown:
		w.traceBoth("ORDER to server %v: step down in group %d", r.h, r.group)
		r.in.StepDown(&adminCompletion{adminCall: q})
		if q.N%2 == 0 { // somebody asks for something in the very turn
			r.proposeLocally()
		}
		r.scheduleTurn()
	default:
		q.requestChange(r)
	}
}

// retryLater asks again after a while, or as soon as another leader is there.
func (q *adminCall) retryLater() {
	n := q.tries
	again := func() {
		if q.tries == n {
			q.send()
		}
	}
	q.group.leaderWaiters = append(q.group.leaderWaiters, again)
	q.w.after(q.w.plan.ElectionTimeoutMin, again)
}

// notifyLeaderWaiters has those ask at once who wait for a leader.
func (o *groupOracle) notifyLeaderWaiters() {
	hopes := o.leaderWaiters
	o.leaderWaiters = nil
	for _, ask := range hopes {
		o.w.after(0, ask)
	}
}

// adminCompletion is one answer that an order waits for.
type adminCompletion struct {
	*adminCall
	answered bool
}

// requestChange asks for a change.
func (q *adminCall) requestChange(r *replica) {
	if len(q.change.Changes) == 0 && q.Kind != AdminCancel {
		if q.change.Changes = q.buildChanges(r); len(q.change.Changes) == 0 {
			return
		}
	}
	c := q.change
	// A change that is forced may wait for what only a snapshot can bring, and then the leader's has to be one that can be read.
	rotten := slices.ContainsFunc(q.w.hosts, func(h *host) bool { return h.snapshotCorrupted })
	c.Forced, c.Cancel = q.Forced && !rotten, q.Kind == AdminCancel
	if q.N%3 == 0 && q.tries == 1 { // it is asked for as what follows the membership of now, however long that takes
		q.change.From = max(r.seen.membershipIndex, raft.FromBirth) // it is 0 of the membership that the group was born with
		c.From = q.change.From
	}
	after, ok := r.possibleMemberships(c.Changes)
	if !ok || !q.w.keepIntactMajority(after) {
		return // a change that takes from a group what it can do without already
	}
	r.requestedMemberships = append(r.requestedMemberships, after...)
	q.w.traceBoth("ORDER to server %v: group %d, %s from %d: %s", r.h, r.group, q.Kind, c.From, describeChanges(c.Changes))
	q.w.adminCounts[q.Kind]++
	if q.Ambush.Stage != stageNone {
		q.group.stageFault = &q.Ambush
	}
	q.w.recordOperatorChanges(r.group, c.Changes)
	r.in.ChangeMembership(c, &adminCompletion{adminCall: q})
	r.scheduleTurn()
}

// possibleMemberships are the memberships to which changes may lead, from what is there or from what an open change makes of it. ok is
// false where there are none.
func (r *replica) possibleMemberships(changes []raft.Change) (list []raft.Membership, ok bool) {
	m := r.seen.membership
	for _, from := range []raft.Membership{
		{Voters: m.Voters, Learners: m.Learners}, {Voters: m.WantedVoters, Learners: m.WantedLearners}, {Voters: m.Outgoing, Learners: m.Learners},
	} {
		if len(from.Voters) == 0 {
			continue
		}
		if after, err := from.After(changes); err == nil {
			list = append(list, after)
		}
	}
	return list, len(changes) == 0 || len(list) > 0
}

// keepIntactMajority reports whether a majority of the voters is sound in each of several memberships.
func (w *world) keepIntactMajority(list []raft.Membership) bool {
	return !slices.ContainsFunc(list, func(m raft.Membership) bool {
		return w.countDamaged(m.Voters, nil) > (len(m.Voters)-1)/2
	})
}

// isUndamaged reports whether a server may be added: nothing has happened to its store.
func (h *host) isUndamaged() bool {
	return h.damage == nil && !h.countsAsDamaged && h.formatCount == 1 && !h.retired
}

// voters bounds how many a group is given.
const votersMax = 7

// member is a server as a change names it.
func (h *host) member() raft.Member {
	return raft.Member{ID: h.id, Store: h.identity.Store, Address: address(h.number)}
}

func (q *adminCall) requestTransfer(r *replica) {
	voters := r.seen.membership.Voters
	if q.to == 0 && q.Server >= 0 && len(voters) > 0 {
		q.to = voters[q.Server%len(voters)].ID
	}
	q.w.traceBoth("ORDER to server %v: transfer leadership of group %d to server %d", r.h, r.group, q.to)
	q.w.adminCounts[q.Kind]++
	answer := &adminCompletion{adminCall: q}
	r.in.TransferLeadership(q.to, answer)
	r.scheduleTurn()
	q.checkTransferDeadline(r, answer)
	if k := slices.IndexFunc(voters, func(v raft.Member) bool { return v.ID == q.to }); k >= 0 && q.N%4 == 0 {
		successor := q.w.hostOf(voters[k])
		q.w.after(randomDuration(q.w.clientRand, q.w.plan.StepMax+q.w.plan.DelayMax), func() { successor.crash(q.For) })
	}
}

// checkTransferDeadline holds a leader that hands over to answering in time, by its own clock and while it runs.
func (q *adminCall) checkTransferDeadline(r *replica, answer *adminCompletion) {
	w, h, patience := q.w, r.h, 3*q.w.plan.ElectionTimeoutMax
	var look func()
	look = func() {
		switch {
		case answer.answered || w.faultsEnded || r.seen.stopped || r.seen.role != raft.RoleLeader || r.seen.term != q.term:
		case h.pausedUntil > w.now-patience:
			h.after(patience, look)
		default:
			w.fail(checkTransfer, "server %v, leader of term %d of group %d, is still transferring leadership to %d after %v", h, q.term, r.group, q.to, patience)
		}
	}
	h.after(patience, look)
}

// hostsMax is how many servers a run has at most.
const hostsMax = 11

// replaceServer has a server with a new store take the place of one in every group of which it is a member. The old one is lost, or
// down and comes back, or nothing is wrong with it.
func (p *operator) replaceServer(o *AdminRequest) {
	w := p.w
	r := w.claimedLeader(o.Group)
	if r == nil || !r.seen.born || len(w.hosts) >= hostsMax {
		return
	}
	var from []*host
	for _, m := range r.seen.membership.Members() {
		if h := w.hostOf(m); h != r.h && h.replacement == nil {
			from = append(from, h)
			if !h.isUndamaged() {
				from = append(from, h, h, h) // that is what it is for
			}
		}
	}
	if len(from) == 0 {
		return
	}
	old := from[max(o.Server, o.N)%len(from)]
	forced := o.Forced
	switch {
	case !old.isUndamaged():
	case o.N%3 == 0 && old.canDamageStore() && w.allGroupsBootstrapped():
		old.retired = true
		old.crash(o.For)
	case o.N%3 == 1:
		forced = true
	}
	old.replacement = w.addHost(old.id)
	old.replacement.joinsLater, old.replacement.startScheduled = true, true
	w.traceBoth("ORDER: server %v takes the place of server %v", old.replacement, old)
	w.after(randomDuration(w.clientRand, w.plan.ElectionTimeoutMax), old.replacement.start)
	for g, group := range w.oracle.groups {
		q := &adminCall{AdminRequest: o, w: w, group: group}
		q.AdminRequest = &AdminRequest{At: o.At, Kind: AdminReplace, Group: g, N: o.N, Forced: forced}
		if g == o.Group {
			q.AdminRequest.Ambush = o.Ambush
		}
		q.change.Changes = []raft.Change{{Kind: raft.ChangeReplace, Member: old.replacement.member()}}
		w.after(randomDuration(w.clientRand, 2*w.plan.ElectionTimeoutMax), q.send)
	}
}

// allGroupsBootstrapped reports whether every group has had a leader, so that its birth is over.
func (w *world) allGroupsBootstrapped() bool {
	return !slices.ContainsFunc(w.oracle.groups, func(o *groupOracle) bool { return o.termMax == 0 })
}

// Complete implements server.Completion.
func (q *adminCompletion) Complete(_ []byte, err error) {
	w := q.w
	w.traceBoth("ORDER answered: group %d, %s %s: %s", q.group.group, q.Kind, describeChanges(q.change.Changes), firstLine(err))
	if q.answered {
		w.fail(checkAnswered, "the admin request %v was answered twice: %s", q.AdminRequest, firstLine(err))
		return
	}
	if q.answered = true; q.ended {
		return
	}
	switch q.Kind {
	case AdminTransfer, AdminStepDown:
		q.handleTransferResult(err)
	default:
		q.handleChangeResult(err)
	}
}

// handleChangeResult looks at the answer to a change.
func (q *adminCall) handleChangeResult(err error) {
	w := q.w
	switch {
	case err == nil:
		q.ended = true
		w.after(0, func() { // when the turn that says so has been looked at
			if q.Kind != AdminCancel && !q.group.hasCommittedChanges(q.change.Changes) {
				w.fail(checkChangeCommitted, "group %d: the change%s was reported as complete, but no committed membership has it", q.group.group, describeChanges(q.change.Changes))
			}
		})
		if w.countSituation(sawMembershipChanged); q.Kind == AdminCancel {
			w.countSituation(sawChangeCancelled)
		}
	case errors.Is(err, server.ErrChangeGivenUp):
		q.ended = true
		w.countSituation(sawChangeGivenUp)
	default:
		w.countRefusedChange(err)
		if errors.Is(err, server.ErrChangeMoved) {
			q.change.From = 0
		}
		q.retryLater()
	}
}

// hasCommittedChanges reports whether a membership that is committed holds what changes ask for.
func (o *groupOracle) hasCommittedChanges(changes []raft.Change) bool {
	return slices.ContainsFunc(o.memberships, func(at raft.MembershipAt) bool {
		return !at.Membership.Changing() && at.Membership.Holds(changes)
	})
}

// handleTransferResult looks at the answer to a transfer. That leadership was given away is seen in the turn that says so.
func (q *adminCall) handleTransferResult(err error) {
	switch {
	case err == nil:
		q.ended = true
	case errors.Is(err, server.ErrTransferFailed):
		q.ended = true
	default:
		if q.tries < 3 {
			q.retryLater()
		}
	}
}

// describeChanges puts changes into words.
func describeChanges(changes []raft.Change) (s string) {
	for _, c := range changes {
		s += sprintf(" %s %d (store %d.%d)", c.Kind, c.Member.ID, c.Member.Store[0], c.Member.Store[1])
	}
	return s
}

var _ server.Completion = (*adminCompletion)(nil)
