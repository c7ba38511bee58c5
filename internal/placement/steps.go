package placement

import (
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Action says what a Step does. Every action may be interrupted and repeated.
type Action uint8

// The actions. Each comment lists, in parentheses, the fields of Step that the action uses besides Group.
const (
	Open     Action = iota + 1 // opens the replica (Info, Founders, Seed, Address)
	Erase                      // erases the replica, unless its log has a membership newer than At (Info, At)
	Destroy                    // deletes all data of a group that will never be used again (Info)
	Change                     // starts a membership change, and may return before it completes (Change)
	Transfer                   // transfers leadership (To)
	Confirm                    // waits until the replica has executed everything that is committed
	Propose                    // proposes a command to the catalog's leader (Command)
	Activate                   // records in the default group that the catalog is active (Mark)
	Retire                     // closes the replica for good, and keeps its data
)

// String returns the action as a verb.
func (a Action) String() string {
	return [...]string{"do nothing for", "open", "erase", "destroy", "change the members of", "transfer", "confirm", "write to", "activate", "retire"}[a]
}

// Step is one piece of work for this server. Except for Propose, it concerns the server's own replica.
type Step struct {
	Action   Action
	Group    raft.GroupID
	Info     statemachine.GroupInfo
	Founders []raft.Member
	At       wire.Position
	Change   raft.MembershipChange
	To       raft.ServerID
	Command  catalog.Command
	Mark     wire.CatalogMark
	Seed     *catalog.Seed // if not nil, how to create the replica; this server, at Address, is the only member
	Address  string

	revision uint64         // the revision of the catalog's record that an Erase is based on
	batch    []raft.GroupID // the groups whose reports or releases are in Command
}

// isStable reports whether a replica's newest membership is committed, and no change is in progress.
func isStable(s *raft.Status) bool {
	return s.Born && s.MembershipIndex <= s.Commit && !s.Membership.Changing()
}

func isLeader(r *wire.PlacedReplica) bool {
	return r.Open && !r.Stopped && r.Status.Role == raft.RoleLeader
}

// changeTowards returns the change that turns a stable membership into the wanted one. It is empty if they are equal.
func changeTowards(s *raft.Status, wanted raft.Membership) raft.MembershipChange {
	c := raft.MembershipChange{From: s.MembershipIndex}
	if c.From == 0 {
		c.From = raft.FromBootstrap
	}
	for _, m := range wanted.Members() {
		old, isMember := s.Membership.Member(m.ID)
		votes, voted := slices.Contains(wanted.Voters, m), slices.Contains(s.Membership.Voters, old)
		var kind raft.ChangeKind
		switch {
		case isMember && old.Store != m.Store:
			kind = raft.ChangeReplace
		case isMember && old.Address != m.Address:
			kind = raft.ChangeAddress
		case votes && !voted:
			kind = raft.ChangeAddVoter
		case !isMember:
			kind = raft.ChangeAddLearner
		case voted && !votes:
			kind, m = raft.ChangeDemote, raft.Member{ID: m.ID}
		default:
			continue
		}
		if kind == raft.ChangeAddress {
			m.Store = raft.StoreID{}
		}
		c.Changes = append(c.Changes, raft.Change{Kind: kind, Member: m})
	}
	for _, m := range s.Membership.Members() {
		if _, stays := wanted.Member(m.ID); !stays {
			c.Changes = append(c.Changes, raft.Change{Kind: raft.ChangeRemove, Member: raft.Member{ID: m.ID}})
		}
	}
	return c
}

// addsUnwanted reports whether a membership change in progress is waiting to add a store that is no longer wanted.
func addsUnwanted(m raft.Membership, wanted raft.Membership) bool {
	return slices.ContainsFunc(m.WantedVoters, func(v raft.Member) bool {
		_, ok := wanted.Find(v.ID, v.Store)
		return !ok && !slices.Contains(m.Voters, v)
	})
}
