package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// votersMax is the number of voters in the default group beyond which a cluster with a catalog adds servers as
// learners. Learners hold shards too, and more voters would only slow down the default group and the catalog.
const votersMax = 5

// guardOf returns the value of MembershipChange.From that makes a change conditional on the given membership.
func guardOf(at raft.MembershipAt) raft.Index { return cmp.Or(at.Index, raft.FromBootstrap) }

// limitVoters turns the additions of voters beyond votersMax into additions of learners.
func limitVoters(change raft.MembershipChange, at raft.MembershipAt) raft.MembershipChange {
	voters := make(map[raft.ServerID]bool)
	for _, m := range slices.Concat(at.Membership.Voters, at.Membership.WantedVoters) {
		voters[m.ID] = true
	}
	for _, c := range change.Changes {
		if c.Kind == raft.ChangeRemove || c.Kind == raft.ChangeDemote {
			delete(voters, c.Member.ID)
		} else if c.Kind == raft.ChangePromote {
			voters[c.Member.ID] = true
		}
	}
	change.Changes = slices.Clone(change.Changes)
	for i, c := range change.Changes {
		switch {
		case c.Kind != raft.ChangeAddVoter || voters[c.Member.ID]:
		case len(voters) >= votersMax:
			change.Changes[i].Kind = raft.ChangeAddLearner
		default: // Set From, so that two concurrent additions cannot exceed votersMax.
			voters[c.Member.ID], change.From = true, cmp.Or(change.From, guardOf(at))
		}
	}
	return change
}

// awaitCatalog waits until the catalog has followed a change of the default group, and no shard has a store that was
// replaced or removed.
func (a *Admin) awaitCatalog(ctx context.Context, changes []raft.Change, index raft.Index, o AllGroupsOptions) error {
	var ids []raft.ServerID
	for _, change := range changes {
		ids = append(ids, change.Member.ID)
	}
	total := 0
	err := a.watchCatalog(ctx, func(state *catalog.State) (string, error) {
		if pending, err := a.pendingMirror(ctx, state, index, ids...); pending != "" || err != nil {
			return pending, err
		}
		for _, change := range changes {
			// Do not wait for an added learner to register, because it may not be running yet.
			s := state.Server(change.Member.ID)
			if s != nil && !s.Registered && (change.Kind == raft.ChangeAddVoter || change.Kind == raft.ChangeReplace) {
				return fmt.Sprintf("server %d has not registered with the catalog; check that it runs", change.Member.ID), nil
			}
		}
		var p MoveProgress
		for _, r := range state.Groups {
			if r.IsCurrent() && slices.ContainsFunc(r.Members, func(m catalog.Store) bool {
				return !state.Knows(m) && slices.ContainsFunc(changes, func(c raft.Change) bool { return losesStore(c) && c.Member.ID == m.Server })
			}) {
				p.add(state, r)
			}
		}
		if total = max(total, p.Left); total > 0 && o.Progress != nil {
			o.Progress(total-p.Left, total)
		}
		return p.report(nil), nil
	})
	if err != nil {
		return partlyDoneError{fmt.Errorf("group 1 has changed, but the catalog and the shards have not all followed: %w; they continue, "+
			"so repeat the request, and stop no other server until it succeeds", err)}
	}
	return nil
}

// refillVoters promotes learners in place of the voters that a forced removal has taken, up to votersMin. Without force, the
// drain has done that. It updates first.Members.
func (a *Admin) refillVoters(ctx context.Context, first *GroupChange, o AllGroupsOptions) error {
	wanted := min(votersMin, len(first.Plan.From.Membership.Voters))
	if len(first.Members.Membership.Voters) >= wanted ||
		slices.ContainsFunc(first.Change.Changes, func(c raft.Change) bool { return c.Kind != raft.ChangeRemove }) {
		return nil
	}
	var promoted []raft.Change
	group := a.group(raft.DefaultGroup)
	err := a.watchCatalog(ctx, func(state *catalog.State) (_ string, err error) {
		const pending = "a learner has yet to become a voter"
		if first.Members, err = group.Members(ctx); err != nil || state.ServersIndex < first.Members.Index {
			return pending, err
		}
		c := raft.Change{Kind: raft.ChangePromote, Member: raft.Member{ID: successorOf(state, 0)}}
		if c.Member.ID == 0 || len(first.Members.Membership.Voters) >= wanted {
			return "", nil
		}
		if _, err = group.ChangeMembership(ctx, raft.MembershipChange{From: guardOf(first.Members), Changes: []raft.Change{c}}); err == nil {
			promoted = append(promoted, c)
		}
		return pendingAfter(pending, err)
	})
	if err != nil {
		return partlyDoneError{fmt.Errorf("the servers were removed, but too few voters remain: %w; use `oarlock member promote`", err)}
	}
	return a.awaitCatalog(ctx, promoted, first.Members.Index, o)
}

// spreadVoters gives the servers that limitVoters has made learners the votes of a zone that could stop the cluster. It follows
// the addition, because only a member reports its zone. It updates first.Members.
func (a *Admin) spreadVoters(ctx context.Context, asked []raft.Change, first *GroupChange, o AllGroupsOptions) error {
	if slices.ContainsFunc(asked, func(c raft.Change) bool { return c.Kind != raft.ChangeAddVoter }) || slices.Equal(asked, first.Change.Changes) {
		return nil // The request names roles itself, or all its servers vote.
	}
	tried, err := a.swapVotes(ctx, asked, first)
	if err != nil {
		return partlyDoneError{fmt.Errorf("the servers were added, but one zone has too many voters: %w; repeat the request", err)}
	}
	return a.awaitCatalog(ctx, tried, first.Members.Index, o)
}

// swapVotes makes the changes of voteSwap until none is left or one fails. If it tries any, it updates first.Members.
func (a *Admin) swapVotes(ctx context.Context, asked []raft.Change, first *GroupChange) (tried []raft.Change, err error) {
	group := a.group(raft.DefaultGroup)
	err = a.watchCatalog(ctx, func(state *catalog.State) (_ string, err error) {
		const pending = "a vote has yet to move to another zone"
		if tried == nil && voteSwap(state, asked, 0) == nil {
			return "", nil
		}
		var leader raft.ServerID
		if first.Members, leader, err = group.membersAndLeader(ctx); err != nil || state.ServersIndex < first.Members.Index {
			return pending, err
		}
		swap := voteSwap(state, asked, leader)
		if swap == nil {
			return "", nil
		}
		tried = append(tried, swap...)
		_, err = group.ChangeMembership(ctx, raft.MembershipChange{From: guardOf(first.Members), Changes: swap})
		if errors.Is(err, wire.ErrChangeAborted) || errors.Is(err, wire.ErrChangeUnsafe) {
			first.Members, err = group.Members(ctx)
			return "", err // The request itself has succeeded, and the status names the zone.
		}
		return pendingAfter(pending, err)
	})
	return tried, err
}

// voteSwap returns the changes that move one vote from a zone with half of the voters or more to a learner in added, or nil. It
// spares the leader. With fewer than three zones, no choice of voters survives the loss of each.
func voteSwap(state *catalog.State, added []raft.Change, leader raft.ServerID) []raft.Change {
	zones, voters := make(map[string]int), 0
	for _, s := range state.Servers {
		votes := 0
		if s.Voter && s.Down {
			return nil
		} else if s.Voter {
			votes = 1
		}
		voters += votes
		if s.Zone != "" {
			zones[s.Zone] += votes
		}
	}
	var from, to *catalog.Server
	for i := range state.Servers {
		s := &state.Servers[i]
		isAdded := slices.ContainsFunc(added, func(c raft.Change) bool { return c.Member.ID == s.Store.Server })
		if s.Voter && 2*zones[s.Zone] >= voters && s.Store.Server != leader {
			from = s
		} else if isAdded && !s.Voter && !s.Down && !s.Draining && s.Zone != "" && (to == nil || zones[s.Zone] < zones[to.Zone]) {
			to = s
		}
	}
	if len(zones) < 3 || from == nil || to == nil || zones[to.Zone]+1 >= zones[from.Zone] {
		return nil
	}
	return []raft.Change{
		{Kind: raft.ChangeDemote, Member: raft.Member{ID: from.Store.Server}},
		{Kind: raft.ChangePromote, Member: raft.Member{ID: to.Store.Server}},
	}
}

// pendingMirror returns "" once the catalog gives each of the servers the same role as the default group's membership at
// index, or a later one. Until then, it returns a text that describes the wait.
func (a *Admin) pendingMirror(ctx context.Context, state *catalog.State, index raft.Index, ids ...raft.ServerID) (pending string, err error) {
	const text = "the catalog has yet to follow the change of server %d"
	if len(ids) == 0 {
		return "", nil
	}
	if state.ServersIndex < index {
		return fmt.Sprintf(text, ids[0]), nil
	}
	at, err := a.group(catalog.Group).Members(ctx)
	if err != nil || at.Membership.Joint() {
		return fmt.Sprintf(text, ids[0]), err
	}
	for _, id := range ids {
		m, isMember := at.Membership.Member(id)
		s := state.Server(id)
		mirrored := s == nil && !isMember || s != nil && m == s.Member() && slices.Contains(at.Membership.Voters, m) == s.Voter
		if !mirrored {
			return fmt.Sprintf(text, id), nil
		}
	}
	return "", nil
}
