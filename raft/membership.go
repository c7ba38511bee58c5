package raft

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Member is one server in a membership.
type Member struct {
	ID      ServerID
	Store   StoreID // Store is the data directory that the id is bound to.
	Address string  // Address is where other servers reach the member. The Node does not use it.
}

func (m Member) hasIdentity(id ServerID, store StoreID) bool { return m.ID == id && m.Store == store }

// sameIdentity reports whether m and o are the same server. It ignores the address, which may change.
func (m Member) sameIdentity(o Member) bool { return m.hasIdentity(o.ID, o.Store) }

// Membership lists the servers of a group. It is an entry of the log. A server uses the last one in its log, committed
// or not (dissertation 4.1), and a truncation restores the one before. Never change a membership in place: Clone it
// first.
type Membership struct {
	// Voters count in elections and in commits, sorted by id. Never empty in a membership that is in force.
	Voters []Member
	// Outgoing are the previous voters during the joint phase of a change (joint consensus, dissertation 4.3). While it
	// is not empty, every decision needs a majority of Voters and a majority of Outgoing.
	Outgoing []Member
	// Learners receive the log, but count neither in elections nor in commits. Sorted by id.
	Learners []Member
	// WantedVoters and WantedLearners are the target of the change in progress, each sorted by id. Both are empty if
	// there is no change. A server that is only in these lists receives the log like a learner. See change.go for the
	// stages.
	WantedVoters, WantedLearners []Member
}

// IsZero reports whether m is empty.
func (m Membership) IsZero() bool { return len(m.Voters) == 0 }

// Changing reports whether a membership change is in progress, in any stage.
func (m Membership) Changing() bool { return len(m.WantedVoters) > 0 }

func (m Membership) memberLists() [5][]Member {
	return [5][]Member{m.Voters, m.Outgoing, m.Learners, m.WantedVoters, m.WantedLearners}
}

// Joint reports whether a change is in its joint phase.
func (m Membership) Joint() bool { return len(m.Outgoing) > 0 }

// Member returns the member with that id, in any role. While a server is being replaced, two members have its id: the
// result is the new one. Find returns either of them.
func (m Membership) Member(id ServerID) (Member, bool) {
	for _, list := range [][]Member{m.WantedVoters, m.WantedLearners, m.Voters, m.Outgoing, m.Learners} {
		for _, member := range list {
			if member.ID == id {
				return member, true
			}
		}
	}
	return Member{}, false
}

// hasID reports whether any member has this id, regardless of its store.
func (m Membership) hasID(id ServerID) bool {
	_, ok := m.Member(id)
	return ok
}

// Find returns the member with that id and store, in any role. Both must match: while a server whose disk was lost is
// being replaced, its id is listed with both stores.
func (m Membership) Find(id ServerID, store StoreID) (Member, bool) {
	for _, list := range m.memberLists() {
		for _, member := range list {
			if member.hasIdentity(id, store) {
				return member, true
			}
		}
	}
	return Member{}, false
}

// IsVoter reports whether the server with that id and store is in Voters or Outgoing.
func (m Membership) IsVoter(id ServerID, store StoreID) bool {
	is := func(v Member) bool { return v.hasIdentity(id, store) }
	return slices.ContainsFunc(m.Voters, is) || slices.ContainsFunc(m.Outgoing, is)
}

// Members returns every pair of id and store once, sorted by id.
func (m Membership) Members() []Member {
	var all []Member
	for _, list := range m.memberLists() {
		for _, member := range list {
			if !slices.ContainsFunc(all, member.sameIdentity) {
				all = append(all, member)
			}
		}
	}
	slices.SortStableFunc(all, byID)
	return all
}

// Clone returns a membership that shares nothing with m.
func (m Membership) Clone() Membership {
	return Membership{
		Voters: slices.Clone(m.Voters), Outgoing: slices.Clone(m.Outgoing), Learners: slices.Clone(m.Learners),
		WantedVoters: slices.Clone(m.WantedVoters), WantedLearners: slices.Clone(m.WantedLearners),
	}
}

// Equal reports whether m and o are the same.
func (m Membership) Equal(o Membership) bool {
	mine, other := m.memberLists(), o.memberLists()
	for k := range mine {
		if !slices.Equal(mine[k], other[k]) {
			return false
		}
	}
	return true
}

// Validate returns the first error in m: no voter, an id of zero, a list that is not sorted or has an id twice, a
// learner that is also a voter, a joint phase that does not lead to the wanted members, or an id with two stores
// although none is being replaced.
func (m Membership) Validate() error {
	if len(m.Voters) == 0 {
		return errors.New("membership has no voter")
	}
	for _, list := range m.memberLists() {
		for i, member := range list {
			if member.ID == 0 {
				return errors.New("membership has a member with id 0")
			}
			if i > 0 && list[i-1].ID >= member.ID {
				return fmt.Errorf("membership lists server %d after server %d, but ids must be unique and ascending", member.ID, list[i-1].ID)
			}
		}
	}
	if err := checkDisjoint(m.Voters, m.Learners); err != nil {
		return err
	}
	if err := checkDisjoint(m.WantedVoters, m.WantedLearners); err != nil {
		return err
	}
	switch {
	case !m.Changing() && len(m.Outgoing)+len(m.WantedLearners) > 0:
		return errors.New("membership is joint or has target learners, but no change is in progress")
	case m.Joint() && !slices.EqualFunc(m.Voters, m.WantedVoters, Member.sameIdentity):
		return errors.New("invalid joint membership: its new voters must equal the target voters")
	case m.Joint():
		return checkDisjoint(m.Outgoing, m.Learners)
	}
	return nil
}

// checkDisjoint returns an error if a server is in both lists.
func checkDisjoint(voters, learners []Member) error {
	for _, l := range learners {
		if indexOf(voters, l.ID) >= 0 {
			return fmt.Errorf("membership lists server %d as both a voter and a learner", l.ID)
		}
	}
	return nil
}

// MembershipAt is a membership and the index of its log entry.
type MembershipAt struct {
	Index      Index // Index is zero for the initial membership, which has no log entry.
	Membership Membership
}

// guardIndex returns the value that identifies this membership in MembershipChange.From.
func (at MembershipAt) guardIndex() Index {
	if at.Index == 0 {
		return FromBootstrap
	}
	return at.Index
}

// describeGuardIndex describes a value of MembershipChange.From for an error message.
func describeGuardIndex(from Index) string {
	if from == FromBootstrap {
		return "the initial one (entry 0)"
	}
	return fmt.Sprintf("that of entry %d", from)
}

// GroupLimits are limits that affect the results of commands, so they must be the same on every replica. Snapshots
// include those of the bootstrap, even if later entries have raised them. The Node only stores and forwards them.
type GroupLimits struct {
	SessionsMax        uint32 // open sessions; a new one replaces the least recently used one
	SessionResultsMax  uint32 // results kept for one session
	SessionResultBytes uint32 // bytes of results kept for one session
	SessionExpiryNanos int64  // cluster time after which an unused session ends
	ResultBytesMax     uint32 // a longer result of Apply is replaced by the "too large" error
}

// Birth is the bootstrap record of a group: its first membership, with the store of each voter, and its first limits. A
// store saves only one for each group. Until every voter has confirmed the same record, no server starts an election or
// grants a vote. So erased and newly formatted servers, however many, cannot elect a leader with an empty log.
type Birth struct {
	Membership Membership
	Limits     GroupLimits
	Complete   bool // Complete is true once every voter has confirmed the record.
}

// Same reports whether b and o are the same bootstrap record, complete or not. Addresses are not compared, because they
// can be corrected.
func (b Birth) Same(o Birth) bool {
	return b.Limits == o.Limits && slices.EqualFunc(b.Membership.Voters, o.Membership.Voters, Member.sameIdentity) &&
		slices.EqualFunc(b.Membership.Learners, o.Membership.Learners, Member.sameIdentity)
}

// IsZero reports whether there is no bootstrap record.
func (b Birth) IsZero() bool { return len(b.Membership.Voters) == 0 }

func byID(a, b Member) int { return cmp.Compare(a.ID, b.ID) }
