package engine

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// membership returns the last membership in the log, which is the one that the replica must use.
func (m *logImage) membership() raft.Membership { return m.latestMembership().Membership }

func (m *logImage) latestMembership() raft.MembershipAt {
	if len(m.memberships) == 0 {
		return raft.MembershipAt{}
	}
	return m.memberships[len(m.memberships)-1]
}

// membershipAt returns the membership that was in effect at an index.
func (m *logImage) membershipAt(i raft.Index) (at raft.MembershipAt, ok bool) {
	for _, at := range slices.Backward(m.memberships) {
		if at.Index <= i {
			return at, true
		}
	}
	return raft.MembershipAt{}, false
}

// applyMembership drops the memberships that a block overwrites, and adds the block's own membership, if it has one.
func (m *logImage) applyMembership(o *groupOracle, b *raft.Block) {
	for len(m.memberships) > 1 && m.latestMembership().Index >= b.First() {
		m.memberships = m.memberships[:len(m.memberships)-1]
	}
	if b.Kind() != raft.KindMembership {
		return
	}
	for body := range b.Entries() {
		value, err := wire.DecodeMembership(body)
		if err != nil {
			o.world.fail(checkLatestMembership, "group %d: the membership at index %d cannot be read: %v", o.group, b.First(), err)
			return
		}
		m.memberships = append(slices.Clip(m.memberships), raft.MembershipAt{Index: b.First(), Membership: value})
	}
}

// voterSets returns the sets of voters that each need a majority: two in the joint phase, and otherwise one.
func voterSets(m raft.Membership) [][]raft.Member {
	if m.Joint() {
		return [][]raft.Member{m.Voters, m.Outgoing}
	}
	return [][]raft.Member{m.Voters}
}

// hasQuorum reports whether a majority of each voter set satisfies ok.
func hasQuorum(m raft.Membership, ok func(raft.Member) bool) bool {
	if len(m.Voters) == 0 {
		return false
	}
	for _, half := range voterSets(m) {
		count := 0
		for _, v := range half {
			if ok(v) {
				count++
			}
		}
		if count <= len(half)/2 {
			return false
		}
	}
	return true
}

// isAmong reports whether the host is one of the listed members.
func (h *host) isAmong(list []raft.Member) bool {
	return slices.ContainsFunc(list, func(m raft.Member) bool { return h.isMember(m) })
}

// isMember reports whether m refers to this host. A wiped host still matches the member that names its original store.
func (h *host) isMember(m raft.Member) bool {
	return h.id == m.ID && (h.identity.Store == m.Store || h.formatCount > 1 && m.Store == storeOf(h.number, 1))
}

// hostOf returns the host of a member, or nil.
func (w *world) hostOf(m raft.Member) *host {
	for _, h := range w.hosts {
		if h.isMember(m) {
			return h
		}
	}
	return nil
}

func storeOf(number, formats int) raft.StoreID { return raft.StoreID{byte(number), byte(formats)} }

// liveMemberships returns the memberships that can still form a quorum: the latest committed one, and all later ones in
// any server's log. Before bootstrap, it returns the initial membership.
func (o *groupOracle) liveMemberships() (list []raft.Membership) {
	list = append(list, o.committedMembership().Membership)
	settled := o.committedMembership().Index
	for _, m := range o.logs {
		for _, in := range [...]*logImage{&m.requested, &m.durable} {
			for _, at := range in.memberships {
				if at.Index > settled && !slices.ContainsFunc(list, at.Membership.Equal) {
					list = append(list, at.Membership)
				}
			}
		}
	}
	return list
}

// committedMembership returns the latest membership that is known to be committed. Before bootstrap, it returns the
// initial membership.
func (o *groupOracle) committedMembership() raft.MembershipAt {
	if n := len(o.memberships); n > 0 {
		return o.memberships[n-1]
	}
	at := raft.MembershipAt{}
	for _, h := range o.world.hosts[:o.world.plan.Servers] {
		at.Membership.Voters = append(at.Membership.Voters, raft.Member{ID: h.id, Store: h.identity.Store})
	}
	return at
}

// recordCommittedMemberships records the memberships in the replica's log up to the commit index.
func (o *groupOracle) recordCommittedMemberships(r *replica, commit raft.Index) {
	last := raft.Index(0)
	if n := len(o.memberships); n > 0 {
		last = o.memberships[n-1].Index
	}
	for _, at := range r.log.requested.memberships {
		if at.Index <= commit && (at.Index > last || len(o.memberships) == 0) {
			o.memberships = append(o.memberships, at)
		}
	}
}

// validateSuccessor returns an error if the second membership may not directly follow the first in a log. Their
// majorities must overlap. Therefore either the voters are unchanged, or the second is a joint membership whose outgoing
// set is the previous voters. The joint phase must end with its incoming set.
func validateSuccessor(was, now raft.Membership) error {
	same := func(a, b []raft.Member) bool {
		return slices.EqualFunc(a, b, func(x, y raft.Member) bool { return x.ID == y.ID && x.Store == y.Store })
	}
	switch {
	case now.Joint() && was.Joint():
		return fmt.Errorf("a joint membership follows another joint membership")
	case now.Joint() && !same(now.Outgoing, was.Voters):
		return fmt.Errorf("the old half of the joint membership differs from the previous voters")
	case !now.Joint() && !same(now.Voters, was.Voters):
		return fmt.Errorf("the set of voters changed without a joint membership")
	}
	return nil
}

// checkAppendedMembership checks a membership entry that is being appended to a log.
func (o *groupOracle) checkAppendedMembership(r *replica, st *replicaState, b *raft.Block) {
	if b.Kind() != raft.KindMembership {
		return
	}
	w, in := o.world, &r.log.requested
	at, _ := in.membershipAt(b.First())
	was, ok := in.membershipAt(b.First() - 1)
	if !ok || at.Index != b.First() {
		return // A snapshot has replaced the previous membership.
	}
	if at.Index <= raft.FromBootstrap {
		w.fail(checkLatestMembership, "server %v group %d: a membership is at index %d, which is reserved for the initial one", r.host, o.group, at.Index)
	}
	if err := validateSuccessor(was.Membership, at.Membership); err != nil {
		w.fail(checkOverlap, "server %v group %d: the membership at index %d, %s, cannot follow %s at index %d: %v",
			r.host, o.group, at.Index, describeMembership(at.Membership), describeMembership(was.Membership), was.Index, err)
	}
	if st.role != raft.RoleLeader || b.Term() != st.term {
		return
	}
	o.checkChangeProgress(r, st, was, at)
	if term, _, ok := in.entryAt(st.commit); was.Index > st.commit || ok && term != st.term {
		w.fail(checkOneChange, "server %v group %d, leader of term %d, appends a membership at index %d too early: it has committed up to index %d, term %d, and the previous membership is at index %d",
			r.host, o.group, st.term, at.Index, st.commit, term, was.Index)
	}
}

// checkSnapshotMembership compares a snapshot's membership with the committed membership at the snapshot's index.
func (o *groupOracle) checkSnapshotMembership(r *replica, s *raft.SnapshotMeta) {
	k := len(o.memberships) - 1
	for k > 0 && o.memberships[k].Index > s.Index {
		k--
	}
	if k < 0 {
		return
	}
	at := o.memberships[k]
	if at.Index != s.MembershipIndex || !at.Membership.Equal(s.Membership) {
		o.world.fail(checkSnapshot, "server %v group %d: the snapshot at %d has the membership of index %d, %s, but must have that of index %d, %s",
			r.host, o.group, s.Index, s.MembershipIndex, describeMembership(s.Membership), at.Index, describeMembership(at.Membership))
	}
}

// usesLatestMembership checks that a replica uses the last membership in its log.
func usesLatestMembership(r *replica, st *replicaState) error {
	if in := r.log.requested.membership(); !in.Equal(st.membership) {
		return fmt.Errorf("the server uses the membership %s, but the last one in its log is %s", describeMembership(st.membership), describeMembership(in))
	}
	return nil
}

// describeMembership formats a membership briefly: the voters, outgoing voters and learners, and the wanted voters and
// learners.
func describeMembership(m raft.Membership) string {
	list := func(members []raft.Member) (s string) {
		for i, k := range members {
			if i > 0 {
				s += ","
			}
			s += fmt.Sprint(k.ID)
			if int(k.Store[0]) != int(k.ID) || k.Store[1] != 1 {
				s += fmt.Sprintf("(%d.%d)", k.Store[0], k.Store[1])
			}
		}
		return s
	}
	s := "[" + list(m.Voters)
	if m.Joint() {
		s += " and " + list(m.Outgoing)
	}
	if len(m.Learners) > 0 {
		s += "; learners " + list(m.Learners)
	}
	if m.Changing() {
		s += "; wanted " + list(m.WantedVoters)
		if len(m.WantedLearners) > 0 {
			s += " and learners " + list(m.WantedLearners)
		}
	}
	return s + "]"
}

// requestedMemberships returns the memberships that queued change requests could produce. The replicas have not yet
// accepted or refused those requests.
func (o *groupOracle) requestedMemberships() (list []raft.Membership) {
	for _, h := range o.world.hosts {
		if h.up && int(o.group) <= len(h.replicas) {
			list = append(list, h.replicas[o.group-1].requestedMemberships...)
		}
	}
	return list
}

// isMember reports whether a host is in the latest committed membership of group g.
func (w *world) isMember(g int, h *host) bool {
	return h.isAmong(w.oracle.groups[g].committedMembership().Membership.Members())
}

// wasCommitted reports whether a membership was ever committed.
func (o *groupOracle) wasCommitted(at raft.MembershipAt) bool {
	return slices.ContainsFunc(o.memberships, func(m raft.MembershipAt) bool {
		return m.Index == at.Index && m.Membership.Equal(at.Membership)
	})
}
