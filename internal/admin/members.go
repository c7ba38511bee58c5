package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// GroupChange is one group's part of a membership change that covers all groups.
type GroupChange struct {
	Group raft.GroupID
	// Change has the changes that concern the group.
	Change raft.MembershipChange
	// Plan is what the group's leader expected the change to do.
	Plan raft.MembershipPlan
	// Members is the membership after the change. PlanAllGroups leaves it zero.
	Members raft.MembershipAt
	// Unchecked is set in the first group of a change that adds a waiting server. It names the members that have not shown
	// that they list that server or may not bootstrap, because they did not answer.
	Unchecked []raft.ServerID
}

// ChangeAllGroups implements client.Client.ChangeAllGroups.
func (a *Admin) ChangeAllGroups(ctx context.Context, change raft.MembershipChange, o AllGroupsOptions) ([]GroupChange, error) {
	if Invites(change) {
		return a.admit(ctx, change, o)
	}
	parts, hasCatalog, err := a.planGroups(ctx, change, o, true)
	if err != nil {
		return nil, err
	}
	groups := make([]raft.GroupID, len(parts))
	for i := range parts {
		groups[i] = parts[i].Group
	}
	err = a.changeGroups(ctx, groups, o, func(ctx context.Context, one *Admin, i int) error {
		return o.repeat(ctx, func() (err error) {
			if parts[i].Members, err = one.ChangeMembership(ctx, parts[i].Change); err == nil {
				parts[i].Plan.Refused = nil // The change succeeded, so clear any refusal in the earlier plan.
			}
			return err
		})
	})
	if err == nil && hasCatalog && len(parts) > 0 && parts[0].Group == raft.DefaultGroup {
		err = a.awaitCatalog(ctx, change.Changes, parts[0].Members.Index, o)
		if err == nil && change.Forced {
			err = a.refillVoters(ctx, &parts[0], o)
		}
		if err == nil && change.From == 0 && a.ChosenGroup() == 0 {
			err = a.spreadVoters(ctx, change.Changes, &parts[0], o)
		}
	}
	if err != nil {
		return nil, err
	}
	return parts, nil
}

// PlanAllGroups implements client.Client.PlanAllGroups.
func (a *Admin) PlanAllGroups(ctx context.Context, change raft.MembershipChange, o AllGroupsOptions) ([]GroupChange, error) {
	if Invites(change) {
		return a.planAdmission(ctx, change, o)
	}
	parts, _, err := a.planGroups(ctx, change, o, false)
	return parts, err
}

// planGroups asks the leader of each group for its plan. If mustPass is set, a refusal is an error.
func (a *Admin) planGroups(
	ctx context.Context, change raft.MembershipChange, o AllGroupsOptions, mustPass bool,
) (parts []GroupChange, hasCatalog bool, err error) {
	census, err := a.groupsToCover(ctx)
	var refusal error
	if err == nil {
		refusal, err = a.checkChange(ctx, census, change, o)
	}
	if err == nil && mustPass {
		err = refusal
	}
	if err == nil {
		parts, err = a.planParts(ctx, census, change, o, mustPass)
	}
	if refusal != nil && len(parts) > 0 {
		parts[0].Plan.Refused = refusal
	}
	return parts, census.catalog, err
}

func (a *Admin) planParts(
	ctx context.Context, census groupCensus, change raft.MembershipChange, o AllGroupsOptions, mustPass bool,
) ([]GroupChange, error) {
	if a.isOnlyOwn(census.groups) && !census.catalog {
		// Wait for the leader as long as ctx allows. No other group is involved, so do not fail on a refusal here: the actual
		// change will report it.
		plan, err := a.planPart(ctx, change, o, false)
		if err != nil {
			return nil, err
		}
		return []GroupChange{{Group: census.groups[0], Change: change, Plan: plan}}, nil
	}
	d := divider{whole: change, single: len(census.groups) == 1}
	if !d.single {
		if err := d.prepare(ctx, a, census); err != nil {
			return nil, fmt.Errorf("%w; no group was changed", err)
		}
	}
	parts := make([]GroupChange, len(census.groups))
	err := a.prepareGroups(ctx, census.groups, o, func(ctx context.Context, one *Admin, i int) error {
		at, err := one.Members(ctx)
		if err != nil {
			return err
		}
		part, concerned, err := d.partOf(census.groups[i], at.Membership)
		if err != nil || !concerned {
			return err
		}
		if census.catalog && census.groups[i] == raft.DefaultGroup {
			part = limitVoters(part, at)
		}
		parts[i] = GroupChange{Group: census.groups[i], Change: part}
		parts[i].Plan, err = one.planPart(ctx, part, o, mustPass)
		return err
	})
	if err != nil {
		return nil, err
	}
	parts = slices.DeleteFunc(parts, func(p GroupChange) bool { return p.Group == 0 })
	return parts, checkNothingLeftOut(change, parts)
}

// planPart asks the group's leader for a plan. If mustPass is set, it retries temporary refusals, and returns a
// remaining refusal as an error.
func (a *Admin) planPart(ctx context.Context, part raft.MembershipChange, o AllGroupsOptions, mustPass bool) (plan raft.MembershipPlan, err error) {
	refused := o.repeat(ctx, func() error {
		if plan, err = a.PlanMembership(ctx, part); mustPass || errors.Is(plan.Refused, wire.ErrBusy) {
			return plan.Refused
		}
		return nil
	})
	if err == nil && mustPass {
		return plan, refused
	}
	return plan, err
}

// checkNothingLeftOut fails if one of the changes applies to no group. Removals are exempt: the server is already gone.
func checkNothingLeftOut(whole raft.MembershipChange, parts []GroupChange) error {
	for _, c := range whole.Changes {
		if c.Kind != raft.ChangeRemove && !slices.ContainsFunc(parts, func(p GroupChange) bool {
			asLearner := c.Kind == raft.ChangeAddVoter && slices.Contains(p.Change.Changes, raft.Change{Kind: raft.ChangeAddLearner, Member: c.Member})
			return asLearner || slices.Contains(p.Change.Changes, c) || p.Plan.From.Membership.Holds([]raft.Change{c})
		}) {
			return fmt.Errorf("%w: %s server %d: it is not a member of any group", wire.ErrChangeImpossible, c.Kind, c.Member.ID)
		}
	}
	return nil
}

// divider decides which parts of a change concern a group.
type divider struct {
	whole  raft.MembershipChange
	single bool // there is only one group, which gets the whole change
	// opened maps each store, including the new ones, to the groups that it has opened.
	opened map[raft.StoreID]map[raft.GroupID]bool
	// core are the voters of the default group that the change does not name.
	core []raft.Member
}

func bringsStore(c raft.Change) bool {
	return c.Kind == raft.ChangeAddVoter || c.Kind == raft.ChangeAddLearner || c.Kind == raft.ChangeReplace
}

// prepare finds out which groups the new stores have opened.
func (d *divider) prepare(ctx context.Context, a *Admin, census groupCensus) error {
	switch {
	case d.whole.From != 0:
		return fmt.Errorf("%w: each has its own membership index, so name the group", ErrSeveralGroups)
	case d.whole.Cancel == (len(d.whole.Changes) > 0):
		return fmt.Errorf("%w: a request must either have changes or cancel one", wire.ErrChangeImpossible)
	}
	d.opened = census.opened
	for _, one := range d.whole.Changes {
		if !bringsStore(one) || d.opened[one.Member.Store] != nil {
			continue
		}
		if one.Member.Store == plannedStore(one.Member.ID) { // A waiting server opens its groups once it has a store.
			d.opened[one.Member.Store] = make(map[raft.GroupID]bool)
			for _, group := range census.groups {
				d.opened[one.Member.Store][group] = true
			}
			continue
		}
		answer := remote.Question{Dialer: a.Servers().Dialer.AnyHistory(), Timeout: a.Servers().Timeout()}.Ask(ctx, one.Member.Address)
		status, err := answer.Status, answer.Err
		if err == nil && status.Store != one.Member.Store {
			err = fmt.Errorf("it runs on store %s, not %s", status.Store, one.Member.Store)
		}
		if err != nil { // The cause is not wrapped: it describes a status request, not the change.
			return fmt.Errorf("%w: cannot ask server %d at %q which of them it has opened (%s); start it, or name the group",
				ErrSeveralGroups, one.Member.ID, one.Member.Address, err.Error())
		}
		d.opened[status.Store] = openedGroups(&status)
	}
	if !slices.ContainsFunc(d.whole.Changes, bringsStore) || !slices.Contains(census.groups, raft.DefaultGroup) {
		return nil
	}
	at, err := a.Members(ctx)
	d.core = slices.DeleteFunc(at.Membership.Voters, func(m raft.Member) bool {
		return slices.ContainsFunc(d.whole.Changes, func(c raft.Change) bool { return c.Member.ID == m.ID })
	})
	return err
}

// partOf returns the part of the change that concerns a group with the membership m.
func (d *divider) partOf(group raft.GroupID, m raft.Membership) (part raft.MembershipChange, concerned bool, err error) {
	if d.single || d.whole.Cancel {
		return d.whole, d.single || m.Changing(), nil
	}
	isMember := func(id raft.ServerID) bool { _, ok := m.Member(id); return ok }
	// A group needs the added servers if it has all of d.core as members, or if the same change removes one of its members.
	needsAdded := !slices.ContainsFunc(d.core, func(v raft.Member) bool { return !isMember(v.ID) }) ||
		slices.ContainsFunc(d.whole.Changes, func(c raft.Change) bool { return c.Kind == raft.ChangeRemove && isMember(c.Member.ID) })
	part.Forced = d.whole.Forced
	var made []raft.Change
	for _, c := range d.whole.Changes {
		adds, opened := bringsStore(c) && c.Kind != raft.ChangeReplace, d.opened[c.Member.Store][group]
		switch {
		case !isMember(c.Member.ID) && (!adds || !opened && !needsAdded):
		case m.Holds([]raft.Change{c}):
			made = append(made, c)
		case bringsStore(c) && !opened:
			return part, false, fmt.Errorf("%w: server %d has not opened this one; its application must open the group first, "+
				"or name each group that is to change", ErrSeveralGroups, c.Member.ID)
		default:
			part.Changes = append(part.Changes, c)
		}
	}
	if len(part.Changes) == 0 { // Send completed changes only if no others remain: a leader refuses a mix.
		part.Changes = made
	}
	return part, len(part.Changes) > 0, nil
}
