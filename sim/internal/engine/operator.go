package engine

import (
	"errors"
	"slices"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// operator carries out the admin requests of a plan, as a human operator would. It finds the leader and the members,
// builds a change, sends it, and retries if necessary.
type operator struct {
	world *world
}

// adminTriesMax is the maximum number of attempts for one admin request.
const adminTriesMax = 8

// adminCall is an admin request in progress.
type adminCall struct {
	*AdminRequest
	world   *world
	group   *groupOracle
	change  raft.MembershipChange
	to      raft.ServerID
	tries   int
	ended   bool
	replica *replica // the replica that received the latest attempt
	term    raft.Term
}

// submit starts an admin request.
func (p *operator) submit(o *AdminRequest) {
	w := p.world
	if w.faultsEnded || o.Group >= len(w.oracle.groups) {
		return
	}
	if o.Kind == AdminReplace {
		p.replaceServer(o)
		return
	}
	q := &adminCall{AdminRequest: o, world: w, group: w.oracle.groups[o.Group]}
	q.send()
}

// claimedLeader returns the replica that reports itself as leader of group g in the highest term, or nil.
func (w *world) claimedLeader(g int) *replica {
	if h := w.faultTarget(&Fault{Server: leaderServer, N: g}); h != nil {
		return h.replicas[g]
	}
	return nil
}

// send sends the request to the current leader.
func (q *adminCall) send() {
	w := q.world
	if q.ended || w.faultsEnded || w.failure != nil {
		return
	}
	q.tries++
	if q.tries > adminTriesMax {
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
		w.traceBoth("ORDER to server %v: step down in group %d", r.host, r.group)
		r.inputs.StepDown(&adminCompletion{adminCall: q})
		if q.N%2 == 0 { // Propose a command in the same turn as the step-down.
			r.proposeLocally()
		}
		r.scheduleTurn()
	default:
		q.requestChange(r)
	}
}

// retryLater sends the request again after an election timeout, or as soon as a new leader is elected.
func (q *adminCall) retryLater() {
	n := q.tries
	again := func() {
		if q.tries == n {
			q.send()
		}
	}
	q.group.leaderWaiters = append(q.group.leaderWaiters, again)
	q.world.after(q.world.plan.ElectionTimeoutMin, again)
}

// notifyLeaderWaiters retries the admin requests that are waiting for a new leader.
func (o *groupOracle) notifyLeaderWaiters() {
	hopes := o.leaderWaiters
	o.leaderWaiters = nil
	for _, ask := range hopes {
		o.world.after(0, ask)
	}
}

// adminCompletion is the Completion of one attempt of an admin request.
type adminCompletion struct {
	*adminCall
	answered bool
}

// requestChange requests a membership change from replica r.
func (q *adminCall) requestChange(r *replica) {
	if len(q.change.Changes) == 0 && q.Kind != AdminCancel {
		if q.change.Changes = q.buildChanges(r); len(q.change.Changes) == 0 {
			return
		}
	}
	c := q.change
	// A forced change may make the group depend on a server that needs the leader's snapshot. Do not force a change if
	// any snapshot may be corrupted.
	anyCorrupted := slices.ContainsFunc(q.world.hosts, func(h *host) bool { return h.snapshotCorrupted })
	c.Forced, c.Cancel = q.Forced && !anyCorrupted, q.Kind == AdminCancel
	if q.N%3 == 0 && q.tries == 1 { // Make the change conditional on the current membership, also for all retries.
		// Use FromBootstrap for the initial membership, because From cannot express index 0.
		q.change.From = max(r.seen.membershipIndex, raft.FromBootstrap)
		c.From = q.change.From
	}
	after, ok := r.possibleMemberships(c.Changes)
	if !ok || !q.world.keepIntactMajority(after) {
		return // The change would leave the group without a majority of intact stores.
	}
	r.requestedMemberships = append(r.requestedMemberships, after...)
	q.world.traceBoth("ORDER to server %v: group %d, %s from %d: %s", r.host, r.group, q.Kind, c.From, describeChanges(c.Changes))
	q.world.adminCounts[q.Kind]++
	if q.Ambush.Stage != stageNone {
		q.group.stageFault = &q.Ambush
	}
	q.world.recordOperatorChanges(r.group, c.Changes)
	r.inputs.ChangeMembership(c, &adminCompletion{adminCall: q})
	r.scheduleTurn()
}

// possibleMemberships returns the memberships that the changes could produce, starting from the current membership or
// from either outcome of a change in progress. ok is false if the changes apply to none of these.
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

// keepIntactMajority reports whether every listed membership has a majority of undamaged voters.
func (w *world) keepIntactMajority(list []raft.Membership) bool {
	return !slices.ContainsFunc(list, func(m raft.Membership) bool {
		return w.hasTooMuchDamage(m.Voters, nil)
	})
}

// isUndamaged reports whether no fault has touched the server's store, so that the server may be added to a group.
func (h *host) isUndamaged() bool {
	return h.damage == nil && !h.countsAsDamaged && h.formatCount == 1 && !h.retired
}

// votersMax is the maximum number of voters that the operator gives a group.
const votersMax = 7

// member returns the host as a member for a membership change.
func (h *host) member() raft.Member {
	return raft.Member{ID: h.id, Store: h.identity.Store, Address: address(h.number)}
}

func (q *adminCall) requestTransfer(r *replica) {
	voters := r.seen.membership.Voters
	if q.to == 0 && q.Server >= 0 && len(voters) > 0 {
		q.to = voters[q.Server%len(voters)].ID
	}
	q.world.traceBoth("ORDER to server %v: transfer leadership of group %d to server %d", r.host, r.group, q.to)
	q.world.adminCounts[q.Kind]++
	answer := &adminCompletion{adminCall: q}
	r.inputs.TransferLeadership(q.to, answer)
	r.scheduleTurn()
	q.checkTransferDeadline(r, answer)
	if k := slices.IndexFunc(voters, func(v raft.Member) bool { return v.ID == q.to }); k >= 0 && q.N%4 == 0 {
		successor := q.world.hostOf(voters[k])
		q.world.after(randomDuration(q.world.clientRand, q.world.plan.StepMax+q.world.plan.DelayMax), func() { successor.crash(q.For) })
	}
}

// checkTransferDeadline checks that a leader answers a transfer request within three election timeouts. The deadline is
// extended if the leader's process was paused.
func (q *adminCall) checkTransferDeadline(r *replica, answer *adminCompletion) {
	w, h, timeout := q.world, r.host, 3*q.world.plan.longestTimeout()
	var poll func()
	poll = func() {
		switch {
		case answer.answered || w.faultsEnded || r.seen.stopped || r.seen.role != raft.RoleLeader || r.seen.term != q.term:
		case h.pausedUntil > w.now-timeout:
			h.after(timeout, poll)
		default:
			w.fail(checkTransfer, "server %v, leader of term %d of group %d, is still transferring leadership to %d after %v", h, q.term, r.group, q.to, timeout)
		}
	}
	h.after(timeout, poll)
}

// hostsMax is the maximum number of hosts in a run.
const hostsMax = 11

// replaceServer replaces a server with one that has a new store, in every group. The old server may be lost,
// temporarily down, or healthy.
func (p *operator) replaceServer(o *AdminRequest) {
	w := p.world
	r := w.claimedLeader(o.Group)
	if r == nil || !r.seen.born || len(w.hosts) >= hostsMax {
		return
	}
	var from []*host
	for _, m := range r.seen.membership.Members() {
		if h := w.hostOf(m); h != r.host && h.replacement == nil {
			from = append(from, h)
			if !h.isUndamaged() {
				// Prefer damaged servers, because they are the usual reason for a replacement.
				from = append(from, h, h, h)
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
	w.orderReplacement(old, o, forced)
}

// orderReplacement starts a server with a new store, and asks every group to let it take the place of old.
func (w *world) orderReplacement(old *host, o *AdminRequest, forced bool) {
	old.replacement = w.addHost(old.id)
	old.replacement.joinsLater, old.replacement.startScheduled = true, true
	w.traceBoth("ORDER: server %v takes the place of server %v", old.replacement, old)
	w.after(randomDuration(w.clientRand, w.plan.ElectionTimeoutMax), old.replacement.start)
	for g, group := range w.oracle.groups {
		q := &adminCall{AdminRequest: o, world: w, group: group}
		q.AdminRequest = &AdminRequest{At: o.At, Kind: AdminReplace, Group: g, N: o.N, Forced: forced}
		if g == o.Group {
			q.AdminRequest.Ambush = o.Ambush
		}
		q.change.Changes = []raft.Change{{Kind: raft.ChangeReplace, Member: old.replacement.member()}}
		w.after(randomDuration(w.clientRand, 2*w.plan.ElectionTimeoutMax), q.send)
	}
}

// allGroupsBootstrapped reports whether every group has had a leader, which means that its bootstrap is complete.
func (w *world) allGroupsBootstrapped() bool {
	return !slices.ContainsFunc(w.oracle.groups, func(o *groupOracle) bool { return o.termMax == 0 })
}

// Complete implements server.Completion.
func (q *adminCompletion) Complete(_ []byte, err error) {
	w := q.world
	w.traceBoth("ORDER answered: group %d, %s %s: %s", q.group.group, q.Kind, describeChanges(q.change.Changes), firstLine(err))
	if q.answered {
		w.fail(checkAnswered, "the admin request %v was answered twice: %s", q.AdminRequest, firstLine(err))
		return
	}
	q.answered = true
	if q.ended {
		return
	}
	switch q.Kind {
	case AdminTransfer, AdminStepDown:
		q.handleTransferResult(err)
	default:
		q.handleChangeResult(err)
	}
}

// handleChangeResult checks the answer to a membership change, and retries a refused change.
func (q *adminCall) handleChangeResult(err error) {
	w := q.world
	switch {
	case err == nil:
		q.ended = true
		w.after(0, func() { // Run the check after the oracle has processed the turn that gave this answer.
			if q.Kind != AdminCancel && !q.group.hasCommittedChanges(q.change.Changes) {
				w.fail(checkChangeCommitted, "group %d: the change%s was reported as complete, but no committed membership has it", q.group.group, describeChanges(q.change.Changes))
			}
		})
		w.countSituation(sawMembershipChanged)
		if q.Kind == AdminCancel {
			w.countSituation(sawChangeCancelled)
		}
	case errors.Is(err, server.ErrChangeAborted):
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

// hasCommittedChanges reports whether any committed, final membership reflects the changes.
func (o *groupOracle) hasCommittedChanges(changes []raft.Change) bool {
	return slices.ContainsFunc(o.memberships, func(at raft.MembershipAt) bool {
		return !at.Membership.Changing() && at.Membership.Holds(changes)
	})
}

// handleTransferResult retries a refused leadership transfer. checkTransferResult verifies the reported result.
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

// describeChanges formats changes for the trace.
func describeChanges(changes []raft.Change) (s string) {
	for _, c := range changes {
		s += sprintf(" %s %d (store %d.%d)", c.Kind, c.Member.ID, c.Member.Store[0], c.Member.Store[1])
	}
	return s
}

var _ server.Completion = (*adminCompletion)(nil)

// buildChanges returns concrete changes for the request, based on the leader's current membership.
func (q *adminCall) buildChanges(r *replica) []raft.Change {
	m := r.seen.membership
	if m.Changing() {
		m = raft.Membership{Voters: m.WantedVoters, Learners: m.WantedLearners}
	}
	if q.Kind != AdminChangeSeveral {
		c, ok := q.buildChange(r, m, q.Kind, q.Server)
		if !ok {
			return nil
		}
		return []raft.Change{c}
	}
	var list []raft.Change
	for k := range 2 + q.N%3 {
		n := q.N>>(2*k) + 7*k
		kind := [...]AdminKind{AdminAddVoter, AdminRemove, AdminAddVoter, AdminDemote, AdminAddLearner, AdminPromote, AdminRemove}[n%7]
		c, ok := q.buildChange(r, m, kind, q.Server+n)
		if ok && !slices.ContainsFunc(list, func(o raft.Change) bool { return o.Member.ID == c.Member.ID }) {
			list = append(list, c)
		}
	}
	return list
}

// buildChange returns one change of the given kind for the n-th eligible server. ok is false if no server is eligible.
func (q *adminCall) buildChange(r *replica, m raft.Membership, kind AdminKind, n int) (c raft.Change, ok bool) {
	w := q.world
	var from []raft.Member
	switch kind {
	case AdminAddVoter, AdminAddLearner:
		if len(m.Voters) >= votersMax {
			return c, false
		}
		for _, h := range w.hosts {
			if _, taken := m.Member(h.id); !taken && h.isUndamaged() {
				from = append(from, h.member())
			}
		}
		if kind == AdminAddVoter {
			from = append(from, m.Learners...)
		}
	case AdminPromote:
		from = m.Learners
	case AdminDemote:
		from = m.Voters
	default:
		from = m.Members()
	}
	if n < 0 { // A negative n selects the leader, if the leader is eligible.
		if k := slices.IndexFunc(from, r.host.isMember); k >= 0 {
			n = k
		} else {
			n = q.N
		}
	}
	if len(from) == 0 {
		return c, false
	}
	c.Member = from[n%len(from)]
	c.Kind = map[AdminKind]raft.ChangeKind{
		AdminAddVoter: raft.ChangeAddVoter, AdminAddLearner: raft.ChangeAddLearner, AdminPromote: raft.ChangePromote, AdminDemote: raft.ChangeDemote,
		AdminRemove: raft.ChangeRemove, AdminChangeAddress: raft.ChangeAddress,
	}[kind]
	switch h := w.hostOf(c.Member); kind {
	case AdminChangeAddress:
		c.Member.Address = sprintf("%s.%d", address(h.number), q.N%10)
	case AdminAddVoter, AdminAddLearner:
		if !h.startScheduled { // The new server starts only after the change was requested.
			h.startScheduled = true
			w.after(randomDuration(w.clientRand, 2*w.plan.ElectionTimeoutMax), h.start)
		}
	case AdminRemove:
		if q.N%4 == 0 && len(m.Voters) > 2 {
			h.crash(q.For) // The server is down during its removal, and learns of it later.
		}
	}
	return c, true
}

// triggerStageFault injects the group's waiting StageFault when the membership change has reached its stage.
func (o *groupOracle) triggerStageFault(r *replica, st *replicaState) {
	a, w := o.stageFault, o.world
	if a == nil || st.role != raft.RoleLeader || w.faultsEnded {
		return
	}
	at := stageSettled
	switch m := st.membership; {
	case m.Joint():
		at = stageJoint
	case m.Changing():
		at = stageCatchUp
	case st.membershipIndex > st.commit:
		at = stageLeaving
	}
	if at != a.Stage || at == stageSettled && (r.seen.membershipIndex <= r.seen.commit || r.seen.role != raft.RoleLeader) {
		return
	}
	o.stageFault = nil
	f := a.Fault
	w.after(f.At, func() { w.injectFault(&f) })
	if f.N%4 == 1 { // A second, competing change is requested at the same moment.
		q := &adminCall{world: w, group: o, AdminRequest: &AdminRequest{Kind: AdminChangeSeveral, Group: int(o.group - 1), Server: f.N, N: f.N * 977, For: f.For}}
		q.send()
	}
}
