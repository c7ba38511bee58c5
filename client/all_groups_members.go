package client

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
}

// ChangeAllGroups makes a membership change in every group that it concerns, or in Options.Group if that is set. It
// returns those groups in ascending order.
//
// A server is added to the groups that it has opened. If it has not opened a group that runs on all other voters of
// the default group, the error matches ErrSeveralGroups. Every other change concerns the groups that have the server as
// a member. A new store must have opened all groups in which it replaces an old one. MembershipChange.From needs a
// single group.
//
// The catalog and the shards follow the default group, and the call waits for that; a new server gets its shards
// afterwards. With a catalog, an added voter becomes a learner of the default group if that has five voters. Unless the
// change is forced, a server with shards cannot be removed (see Drain), and a store is replaced only if all its shards
// have a majority without it.
//
// Nothing is changed unless every leader accepts its plan. The change is atomic in each group, but not across groups.
// The default group comes last. If the error matches ErrUnknown, some groups may have changed: repeat the call, which
// continues the work. The other errors are those of ChangeMembership.
func (c *Client) ChangeAllGroups(ctx context.Context, change raft.MembershipChange, o AllGroupsOptions) ([]GroupChange, error) {
	parts, hasCatalog, err := c.planGroups(ctx, change, o, true)
	if err != nil {
		return nil, err
	}
	groups := make([]raft.GroupID, len(parts))
	for i := range parts {
		groups[i] = parts[i].Group
	}
	err = c.changeGroups(ctx, groups, o, func(ctx context.Context, one *Client, i int) error {
		return o.repeat(ctx, func() (err error) {
			parts[i].Members, err = one.ChangeMembership(ctx, parts[i].Change)
			return err
		})
	})
	if err == nil && hasCatalog && len(parts) > 0 && parts[0].Group == raft.DefaultGroup {
		err = c.awaitCatalog(ctx, change.Changes, parts[0].Members.Index, o)
	}
	if err != nil {
		return nil, err
	}
	return parts, nil
}

// PlanAllGroups is a dry run of ChangeAllGroups. If a leader would refuse its part, the reason is in that group's plan.
func (c *Client) PlanAllGroups(ctx context.Context, change raft.MembershipChange, o AllGroupsOptions) ([]GroupChange, error) {
	parts, _, err := c.planGroups(ctx, change, o, false)
	return parts, err
}

// planGroups asks the leader of each group for its plan. If mustPass is set, a refusal is an error.
func (c *Client) planGroups(
	ctx context.Context, change raft.MembershipChange, o AllGroupsOptions, mustPass bool,
) (parts []GroupChange, hasCatalog bool, err error) {
	census, err := c.groupsToCover(ctx)
	var refusal error
	if err == nil && census.catalog && c.options.Group >= wire.CatalogGroup {
		err = errCatalogOwns(c.options.Group)
	} else if err == nil && census.catalog {
		refusal, err = c.shardsRefusal(ctx, change, o)
	}
	if err == nil && mustPass {
		err = refusal
	}
	if err == nil {
		parts, err = c.planParts(ctx, census, change, o, mustPass)
	}
	if refusal != nil && len(parts) > 0 {
		parts[0].Plan.Refused = refusal
	}
	return parts, census.catalog, err
}

func (c *Client) planParts(
	ctx context.Context, census groupCensus, change raft.MembershipChange, o AllGroupsOptions, mustPass bool,
) ([]GroupChange, error) {
	d := divider{whole: change, single: len(census.groups) == 1}
	if !d.single {
		if err := d.prepare(ctx, c, census); err != nil {
			return nil, fmt.Errorf("%w; no group was changed", err)
		}
	}
	parts := make([]GroupChange, len(census.groups))
	err := c.checkGroups(ctx, census.groups, o, func(ctx context.Context, one *Client, i int) error {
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
		var failed error
		refused := o.repeat(ctx, func() error {
			if parts[i].Plan, failed = one.PlanMembership(ctx, part); mustPass || errors.Is(parts[i].Plan.Refused, ErrBusy) {
				return parts[i].Plan.Refused
			}
			return nil
		})
		if failed == nil && mustPass {
			return refused
		}
		return failed
	})
	if err != nil {
		return nil, err
	}
	parts = slices.DeleteFunc(parts, func(p GroupChange) bool { return p.Group == 0 })
	return parts, checkNothingLeftOut(change, parts)
}

// checkNothingLeftOut fails if a change concerns no group, unless it is a removal, which is then done.
func checkNothingLeftOut(whole raft.MembershipChange, parts []GroupChange) error {
	for _, c := range whole.Changes {
		if c.Kind != raft.ChangeRemove && !slices.ContainsFunc(parts, func(p GroupChange) bool {
			asLearner := c.Kind == raft.ChangeAddVoter && slices.Contains(p.Change.Changes, raft.Change{Kind: raft.ChangeAddLearner, Member: c.Member})
			return asLearner || slices.Contains(p.Change.Changes, c) || p.Plan.From.Membership.Holds([]raft.Change{c})
		}) {
			return fmt.Errorf("%w: %s server %d: it is not a member of any group", ErrChangeImpossible, c.Kind, c.Member.ID)
		}
	}
	return nil
}

// divider decides which parts of a change concern a group.
type divider struct {
	whole  raft.MembershipChange
	single bool // there is only one group, which gets the whole change
	// opened has the groups of each new store.
	opened map[raft.StoreID]map[raft.GroupID]bool
	// core are the voters of the default group that the change does not name.
	core []raft.Member
}

func bringsStore(c raft.Change) bool {
	return c.Kind == raft.ChangeAddVoter || c.Kind == raft.ChangeAddLearner || c.Kind == raft.ChangeReplace
}

// prepare finds out which groups the new stores have opened.
func (d *divider) prepare(ctx context.Context, c *Client, census groupCensus) error {
	switch {
	case d.whole.From != 0:
		return fmt.Errorf("%w: each has its own membership index, so name the group", ErrSeveralGroups)
	case d.whole.Cancel == (len(d.whole.Changes) > 0):
		return fmt.Errorf("%w: a request must either have changes or cancel one", ErrChangeImpossible)
	}
	d.opened = census.opened
	for _, one := range d.whole.Changes {
		if !bringsStore(one) || d.opened[one.Member.Store] != nil {
			continue
		}
		answer := remote.Question{Dialer: c.dialer(), Timeout: c.dialer().Timeout()}.Ask(ctx, one.Member.Address)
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
	at, err := c.Members(ctx)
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
	// A group needs the added servers if it runs on all others, or if it loses a member in exchange for them.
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
	if len(part.Changes) == 0 { // A leader accepts a change that is already made only if all others are made too.
		part.Changes = made
	}
	return part, len(part.Changes) > 0, nil
}
