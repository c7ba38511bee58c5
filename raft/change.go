package raft

import (
	"errors"
	"fmt"
	"slices"
)

// ChangeKind is what a Change does with its member.
type ChangeKind uint8

// The kinds of change. Each comment says which fields of Change.Member it uses.
const (
	ChangeAddVoter   ChangeKind = 1 // ID, Store, Address: adds a voter; for a learner, the same as ChangePromote
	ChangeAddLearner ChangeKind = 2 // ID, Store, Address: adds a learner
	ChangePromote    ChangeKind = 3 // ID: a learner becomes a voter
	ChangeDemote     ChangeKind = 4 // ID: a voter becomes a learner
	ChangeRemove     ChangeKind = 5 // ID: removes the member
	ChangeReplace    ChangeKind = 6 // ID, Store, Address: replaces the member's lost store by a new one
	ChangeAddress    ChangeKind = 7 // ID, Address: changes the member's address
)

var changeNames = [...]string{
	ChangeAddVoter: "add voter", ChangeAddLearner: "add learner", ChangePromote: "promote", ChangeDemote: "demote",
	ChangeRemove: "remove", ChangeReplace: "replace", ChangeAddress: "change the address of",
}

// String returns the kind in words.
func (k ChangeKind) String() string {
	if int(k) < len(changeNames) && changeNames[k] != "" {
		return changeNames[k]
	}
	return fmt.Sprintf("change-%d", uint8(k))
}

// Change is one part of a membership change.
type Change struct {
	Kind   ChangeKind
	Member Member
}

// ErrChange is matched by the errors of changes that are impossible with the current membership.
var ErrChange = errors.New("raft: impossible change")

// After returns the membership that results if all changes are made to m. No change may be in progress in m, and none is
// in progress in the result. The order of the changes does not matter. If two of them concern the same server, the result
// is an error.
func (m Membership) After(changes []Change) (Membership, error) {
	if m.Changing() {
		return Membership{}, withReason(ErrChange, "another change is in progress")
	}
	w := Membership{Voters: slices.Clone(m.Voters), Learners: slices.Clone(m.Learners)}
	for k, c := range changes {
		if slices.ContainsFunc(changes[:k], func(o Change) bool { return o.Member.ID == c.Member.ID }) {
			return Membership{}, withReason(ErrChange, "server %d is listed twice", c.Member.ID)
		}
		if err := w.applyChange(c); err != nil {
			return Membership{}, withReason(ErrChange, "%s server %d: %w", c.Kind, c.Member.ID, err)
		}
	}
	slices.SortFunc(w.Voters, byID)
	slices.SortFunc(w.Learners, byID)
	if len(w.Voters) == 0 {
		return Membership{}, withReason(ErrChange, "membership has no voter; a group must keep one voter: add another voter first, or, "+
			"to shut the cluster down for good, just stop its servers")
	}
	if err := w.Validate(); err != nil {
		return Membership{}, withReason(ErrChange, "%w", err)
	}
	return w, nil
}

func (m *Membership) applyChange(c Change) error {
	voter := indexOf(m.Voters, c.Member.ID)
	learner := indexOf(m.Learners, c.Member.ID)
	isMember := voter >= 0 || learner >= 0
	switch c.Kind {
	case ChangeAddVoter, ChangeAddLearner, ChangeReplace:
		if c.Member.ID == 0 || c.Member.Store.IsZero() {
			return errors.New("the server id or the store id is missing")
		}
	default:
		if !isMember {
			return errors.New("it is not a member")
		}
	}
	switch c.Kind {
	case ChangeAddVoter, ChangeAddLearner:
		return m.addMember(c, voter, learner)
	case ChangePromote:
		if voter >= 0 {
			return errors.New("it is already a voter; leave out this change")
		}
		m.Voters = append(m.Voters, m.Learners[learner])
		m.Learners = slices.Delete(m.Learners, learner, learner+1)
	case ChangeDemote:
		if learner >= 0 {
			return errors.New("it is already a learner; leave out this change")
		}
		m.Learners = append(m.Learners, m.Voters[voter])
		m.Voters = slices.Delete(m.Voters, voter, voter+1)
	case ChangeRemove:
		keep := func(v Member) bool { return v.ID == c.Member.ID }
		m.Voters, m.Learners = slices.DeleteFunc(m.Voters, keep), slices.DeleteFunc(m.Learners, keep)
	case ChangeReplace, ChangeAddress:
		return m.updateMember(c, voter, learner)
	default:
		return errors.New("unknown kind of change")
	}
	return nil
}

func (m *Membership) addMember(c Change, voter, learner int) error {
	switch {
	case voter >= 0 && m.Voters[voter].Store == c.Member.Store:
		return errors.New("it is already a voter; leave out this change")
	case learner >= 0 && m.Learners[learner].Store == c.Member.Store && c.Kind == ChangeAddVoter:
		m.Learners = slices.Delete(m.Learners, learner, learner+1)
	case learner >= 0 && m.Learners[learner].Store == c.Member.Store:
		return errors.New("it is already a learner; leave out this change")
	case voter >= 0 || learner >= 0:
		return errors.New("a member with this id already exists with a different store; if that store is lost, replace the member")
	}
	if c.Kind == ChangeAddVoter {
		m.Voters = append(m.Voters, c.Member)
	} else {
		m.Learners = append(m.Learners, c.Member)
	}
	return nil
}

func (m *Membership) updateMember(c Change, voter, learner int) error {
	var at *Member
	switch {
	case voter >= 0:
		at = &m.Voters[voter]
	case learner >= 0:
		at = &m.Learners[learner]
	default:
		return errors.New("it is not a member")
	}
	if c.Kind == ChangeReplace {
		if at.Store == c.Member.Store {
			return errors.New("it already has this store; leave out this change")
		}
		at.Store = c.Member.Store
	}
	if c.Member.Address != "" || c.Kind == ChangeAddress {
		at.Address = c.Member.Address
	}
	return nil
}

func indexOf(list []Member, id ServerID) int {
	return slices.IndexFunc(list, func(m Member) bool { return m.ID == id })
}

// A membership change goes through the following stages. Each membership entry identifies its stage, so any new leader
// can continue the change. V and L are the old voters and learners, and V' and L' the new ones.
//
//	settled      V, L                    No change is in progress.
//	catching up  V, L, wanted V' and L'  New members receive the log. Only V forms quorums.
//	joint        V' and V, wanted        Decisions need majorities of both V' and V (dissertation 4.3).
//	settled      V', L'                  The change is complete.

// sameVoters reports whether two lists hold the same servers.
func sameVoters(a, b []Member) bool { return slices.EqualFunc(a, b, Member.sameIdentity) }

// firstStage returns the first membership entry of a change from m to the wanted membership w. No change may be in progress in m.
func (m Membership) firstStage(w Membership) Membership {
	if sameVoters(m.Voters, w.Voters) {
		return w.Clone() // The voters stay the same, so one entry is enough.
	}
	next := m.Clone()
	next.WantedVoters, next.WantedLearners = slices.Clone(w.Voters), slices.Clone(w.Learners)
	return next
}

// jointStage returns the joint membership, which the leader appends after all new voters have caught up.
func (m Membership) jointStage() Membership {
	j := Membership{
		Voters: slices.Clone(m.WantedVoters), Outgoing: slices.Clone(m.Voters),
		WantedVoters: slices.Clone(m.WantedVoters), WantedLearners: slices.Clone(m.WantedLearners),
	}
	for _, l := range m.WantedLearners {
		if indexOf(j.Outgoing, l.ID) < 0 { // A demoted server remains an outgoing voter, so it is not a learner yet.
			j.Learners = append(j.Learners, l)
		}
	}
	return j
}

// finalStage returns the membership that ends the joint phase.
func (m Membership) finalStage() Membership {
	return Membership{Voters: slices.Clone(m.WantedVoters), Learners: slices.Clone(m.WantedLearners)}
}

// withoutChange returns the membership from before the change. The leader appends it to abort a change in the catch-up
// stage.
func (m Membership) withoutChange() Membership {
	return Membership{Voters: slices.Clone(m.Voters), Learners: slices.Clone(m.Learners)}
}

// newVoters returns the servers that will be voters after the change, but are not voters yet.
func (m Membership) newVoters() []Member {
	var list []Member
	for _, v := range m.WantedVoters {
		if !slices.ContainsFunc(m.Voters, v.sameIdentity) {
			list = append(list, v)
		}
	}
	return list
}
