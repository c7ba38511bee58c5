package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// groupProgressInterval is the time between two lines about the progress of a command that covers several groups.
const groupProgressInterval = 2 * time.Second

func (g *adminCall) allGroupsOptions() client.AllGroupsOptions {
	printed := time.Now()
	return client.AllGroupsOptions{RetryTime: 2 * g.cluster.ElectionTimeout(g.answers...), Progress: func(done, total int) {
		if total > 1 && time.Since(printed) >= groupProgressInterval {
			printed = time.Now()
			fmt.Fprintf(stderr, "%d of %d groups are done\n", done, total)
		}
	}}
}

// withGroupFlag adds a hint about --group to an error that tells the user to name a group.
func withGroupFlag(err error) error {
	if errors.Is(err, client.ErrSeveralGroups) {
		return fmt.Errorf("%w (--group N names a group)", err)
	}
	return err
}

// groupsView is the output of a command that has changed several groups.
type groupsView struct {
	Groups []raft.GroupID `json:"groups"`
}

// groupsPrintedMax is the largest number of groups that a line lists.
const groupsPrintedMax = 20

// describeGroups returns the ids of the groups as text, or only their number if there are many. Shards are always given
// as a number. groups must be in ascending order.
func describeGroups(groups []raft.GroupID) string {
	if at := slices.Index(groups, catalog.Group); at >= 0 {
		text := fmt.Sprintf("the catalog and %d shards", len(groups)-at-1)
		if at > 0 {
			text = describeGroups(groups[:at]) + ", " + text
		}
		return text
	}
	if len(groups) == 0 || len(groups) > groupsPrintedMax {
		return fmt.Sprintf("%d groups", len(groups))
	}
	return fmt.Sprintf("groups %v", groups)
}

func (g *adminCall) printGroups(what string, groups []raft.GroupID) error {
	if g.flags.json {
		return printJSON(groupsView{Groups: append([]raft.GroupID{}, groups...)})
	}
	fmt.Fprintf(stdout, "%s %s\n", what, describeGroups(groups))
	return nil
}

// changeAllGroups makes a membership change in every group that it concerns.
func (g *adminCall) changeAllGroups(c raft.MembershipChange, several bool) error {
	o := g.allGroupsOptions()
	if c.Cancel && !several {
		// Disable retries. If it is too late to cancel, a retry would wrongly report success once the change has completed.
		o.RetryTime = -1
	}
	parts, err := g.client.ChangeAllGroups(g.ctx, c, o)
	if err == nil || errors.Is(err, client.ErrUnknown) {
		err = g.withStoppedMembers(err, c.Changes)
	}
	if errors.Is(err, client.ErrUnknown) && (!several || g.sharded) {
		return fmt.Errorf("%w; the change may have begun, in which case it continues: see `oarlock member list %s`", err, g.targetArgs())
	}
	if err != nil {
		return withGroupFlag(err)
	}
	noteVoterLimit(stderr, c, parts)
	noteUnchecked(parts)
	var groups []raft.GroupID
	for _, p := range parts {
		groups = append(groups, p.Group)
	}
	if g.printsOneGroup(parts, several) {
		return g.printMembership(parts[0].Members, 0, nil)
	}
	if c.Cancel {
		return g.printGroups("cancelled the change in", groups)
	}
	return g.printGroups("the change is complete in", groups)
}

// noteVoterLimit explains the roles if a cluster with shards adds a learner in place of a requested voter.
func noteVoterLimit(to io.Writer, asked raft.MembershipChange, parts []client.GroupChange) {
	isLearner := func(c raft.Change) bool { return c.Kind == raft.ChangeAddLearner }
	if len(parts) > 0 && slices.ContainsFunc(parts[0].Change.Changes, isLearner) && !slices.ContainsFunc(asked.Changes, isLearner) {
		fmt.Fprintln(to, "note: group 1 has enough voters, so a new server votes there only in place of one whose zone could stop the cluster")
	}
}

// printsOneGroup reports whether a change is printed in the format for a single group. That format is also used if the
// change concerns only group 1, apart from the catalog and the shards.
func (g *adminCall) printsOneGroup(parts []client.GroupChange, several bool) bool {
	return len(parts) == 1 && (!several || g.sharded && parts[0].Group == raft.DefaultGroup)
}

// groupPlanView is one group's part of the output of `member plan`.
type groupPlanView struct {
	Group raft.GroupID `json:"group"`
	Plan  planView     `json:"plan"`
}

// planChange prints the plan of every group that a change concerns.
func (g *adminCall) planChange(c raft.MembershipChange) error {
	several, err := g.prepareChange()
	if err != nil {
		return err
	}
	parts, err := g.client.PlanAllGroups(g.ctx, c, g.allGroupsOptions())
	if err != nil {
		return withGroupFlag(err)
	}
	noteVoterLimit(stderr, c, parts)
	noteUnchecked(parts)
	if g.printsOneGroup(parts, several) {
		return g.reportPlan(parts[0].Plan)
	}
	views := []groupPlanView{}
	var refused []raft.GroupID
	var reason error
	for _, p := range parts {
		view := groupPlanView{Group: p.Group, Plan: newPlanView(p.Plan)}
		views = append(views, view)
		if p.Plan.Refused != nil {
			refused, reason = append(refused, p.Group), fmt.Errorf("group %d: %w", p.Group, p.Plan.Refused)
		}
		if !g.flags.json && len(parts) <= groupsPrintedMax {
			fmt.Fprintf(stdout, "group %d:\n", p.Group)
			if err := printPlan(p.Plan, view.Plan); err != nil {
				return err
			}
		}
	}
	if !g.flags.json {
		fmt.Fprintf(stdout, "the change concerns %d groups; --group N shows the plan of one\n", len(parts))
	} else if err := printJSON(map[string]any{"groups": views}); err != nil {
		return err
	}
	if reason != nil {
		return fmt.Errorf("the change would be refused in %s: %w", describeGroups(refused), reason)
	}
	return nil
}
