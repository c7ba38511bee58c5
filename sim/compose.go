package sim

import (
	"slices"

	"github.com/oarlock/oarlock/raft"
)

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
	w := q.w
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
		if k := slices.IndexFunc(from, r.h.isMember); k >= 0 {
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
	a, w := o.stageFault, o.w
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
		q := &adminCall{w: w, group: o, AdminRequest: &AdminRequest{Kind: AdminChangeSeveral, Group: int(o.group - 1), Server: f.N, N: f.N * 977, For: f.For}}
		q.send()
	}
}
