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
	// RepairReplace: start the server on the new store, and ask the leader for Change.
	RepairReplace
	// RepairDone: the new store is a member.
	RepairDone
	// RepairStop: the server is not a member, or has a third store. Change nothing.
	RepairStop
)

// Next returns the next step. at is a committed membership that a leader has returned since the last step. moved says
// that the old store was moved away. Before that, refused is the error in the leader's plan for Change (see
// MembershipPlan): without a majority of other servers that follow the leader, the old store may be needed to recover
// the cluster, and must stay where it is.
func (r Repair) Next(at MembershipAt, moved bool, refused error) RepairStep {
	m := at.Membership
	has := func(store StoreID) bool {
		return slices.ContainsFunc(m.Members(), func(one Member) bool { return one.ID == r.Server && one.Store == store })
	}
	switch {
	case !moved && has(r.Old) && !m.Changing() && refused == nil:
		return RepairMove
	case !moved && has(r.Old):
		return RepairWait
	case moved && has(r.New) && !m.Changing():
		return RepairDone
	case moved && (has(r.Old) || has(r.New)):
		return RepairReplace
	}
	return RepairStop
}

// Change returns the membership change that replaces the store. It is valid only for the given membership.
func (r Repair) Change(at MembershipAt) MembershipChange {
	return MembershipChange{
		Changes: []Change{{Kind: ChangeReplace, Member: Member{ID: r.Server, Store: r.New, Address: r.Address}}},
		From:    at.from(),
	}
}
