package raft

import "slices"

// Repair is a server's own request to replace its damaged store by a new, empty one. It names both stores, so it has no
// effect if the old store has already been replaced.
type Repair struct {
	Server  ServerID
	Address string
	Old     StoreID
	New     StoreID
}

// RepairStep is what a server that repairs itself may do next.
type RepairStep uint8

const (
	// RepairWait: ask the leader again later.
	RepairWait RepairStep = iota
	// RepairMove: move the old store away, and format the new one.
	RepairMove
	// RepairReplace: start the server on the new store, and ask the leader to make the change that Repair.Change returns.
	RepairReplace
	// RepairDone: the new store is a member.
	RepairDone
	// RepairStop: the server is not a member, or the membership lists an unexpected store for it. Change nothing.
	RepairStop
)

// Next returns the next step. at is a committed membership, fetched from the leader after the previous step. moved is
// true once the old store has been moved away.
//
// While moved is false, ask the leader to plan r.Change(at), and pass MembershipPlan.Refused as refused. If the leader
// would refuse the change, the old store stays in place: the other servers may lack a majority, and recovering the
// cluster may then need that store.
func (r Repair) Next(at MembershipAt, moved bool, refused error) RepairStep {
	m := at.Membership
	has := func(store StoreID) bool {
		return slices.ContainsFunc(m.Members(), func(one Member) bool { return one.ID == r.Server && one.Store == store })
	}
	if !moved {
		switch {
		case !has(r.Old):
			return RepairStop // An operator may have replaced or removed the damaged store already.
		case m.Changing() || refused != nil:
			return RepairWait
		}
		return RepairMove
	}
	switch {
	case has(r.New) && !m.Changing(): // A change in progress may still be aborted.
		return RepairDone
	case has(r.Old) || has(r.New):
		return RepairReplace
	}
	return RepairStop
}

// Change returns the membership change that replaces the store. It is valid only for the given membership.
func (r Repair) Change(at MembershipAt) MembershipChange {
	return MembershipChange{
		Changes: []Change{{Kind: ChangeReplace, Member: Member{ID: r.Server, Store: r.New, Address: r.Address}}},
		From:    at.guardIndex(),
	}
}
