package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/raft"
)

// describeRole returns a member's role. During a change, it also names the future role, as in "voter, then learner".
func describeRole(m raft.Membership, one raft.Member) string {
	is := func(list []raft.Member) bool {
		return slices.ContainsFunc(list, func(o raft.Member) bool { return o.ID == one.ID && o.Store == one.Store })
	}
	role, next := "", ""
	switch {
	case is(m.Voters) && (len(m.Outgoing) == 0 || is(m.Outgoing)):
		role = "voter"
	case is(m.Voters):
		role = "voter (new)"
	case is(m.Outgoing):
		role = "voter (old)"
	case is(m.Learners):
		role = "learner"
	default:
		role = "joins"
	}
	if m.Changing() {
		switch {
		case is(m.WantedVoters):
			next = "voter"
		case is(m.WantedLearners):
			next = "learner"
		default:
			next = "leaves"
		}
	}
	if next == "" || next == role {
		return role
	}
	return role + ", then " + next
}

func describeStage(m raft.Membership) string {
	switch {
	case m.Joint():
		return "old and new majority must both agree"
	case m.Changing():
		return "new servers are catching up"
	}
	return "settled"
}

// memberRow is one member in the output of `member list`.
type memberRow struct {
	ID      raft.ServerID `json:"id"`
	Role    string        `json:"role"`
	Address string        `json:"address"`
	Store   string        `json:"store"`
	State   string        `json:"state"`
}

// memberTable is the output of `member list`.
type memberTable struct {
	Index   raft.Index    `json:"index"`
	Stage   string        `json:"stage"`
	Leader  raft.ServerID `json:"leader"`
	Members []memberRow   `json:"members"`
}

func newMemberList() *cobra.Command {
	f := &memberFlags{}
	c := f.newAdminCommand("list [CONFIG]", "Show the members and their state", groupShownHelp, func(g *adminCall, _ []string) error {
		at, search, err := g.cluster.ListMembers(g.ctx, g.group, min(g.electionTime(), g.flags.timeout))
		if err == nil {
			if at.Group.ApplyHung {
				fmt.Fprintf(stderr, "warning: the state machine of the leader, server %d, is slow or hangs; see `oarlock status`\n", at.Status.Server)
			}
			defer g.mentionOtherGroups()
			return g.printMembership(at.Members, at.Status.Server, g.describeWithQuarantine(&at))
		}
		current, _ := search.MostCurrent()
		if current == nil {
			return err
		}
		group, _ := current.Group(g.group)
		if err := g.printMembership(group.Membership, 0, search.DescribeMember); err != nil {
			return err
		}
		return fmt.Errorf("%w; showing the membership as last seen by server %d, which may be out of date", err, current.ID)
	})
	c.Long = "Asks the leader for the members. If there is no leader, the command prints the membership known to one\n" +
		"of the reachable servers, and exits with status 1.\n\n" +
		"The first line shows the index of the log entry that set the membership; 0 means the initial membership.\n" +
		"To guard against concurrent changes, pass this index as --from when you change the members. Your change\n" +
		"then fails if the membership has changed in the meantime."
	return c
}

// printMembership prints a membership. leader is 0 if unknown. If state is not nil, it supplies the STATE column.
func (g *adminCall) printMembership(at raft.MembershipAt, leader raft.ServerID, state func(raft.Member) string) error {
	table := memberTable{Index: at.Index, Stage: describeStage(at.Membership), Leader: leader, Members: []memberRow{}}
	for _, m := range at.Membership.Members() {
		row := memberRow{ID: m.ID, Role: describeRole(at.Membership, m), Address: m.Address, Store: m.Store.String()}
		if state != nil {
			row.State = state(m)
		}
		table.Members = append(table.Members, row)
	}
	if g.flags.json {
		return printJSON(table)
	}
	fmt.Fprintf(stdout, "membership of entry %d, %s\n", table.Index, table.Stage)
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	head := "SERVER\tROLE\tADDRESS\tSTORE"
	if state != nil {
		head += "\tSTATE"
	}
	fmt.Fprintln(w, head)
	for _, r := range table.Members {
		fmt.Fprintf(w, "%d\t%s\t%s\t%s", r.ID, r.Role, quoteKey([]byte(r.Address)), r.Store)
		if state != nil {
			fmt.Fprintf(w, "\t%s", r.State)
		}
		fmt.Fprintln(w)
	}
	return w.Flush()
}

// describeWithQuarantine is like DescribeMember, but also asks the followers whether they are quarantined.
func (g *adminCall) describeWithQuarantine(at *inspect.LeaderReport) func(raft.Member) string {
	following := make(map[raft.ServerID]string)
	for _, m := range at.Members.Membership.Members() {
		if at.Follows(m) {
			following[m.ID] = cmp.Or(g.conf.ClientAddresses()[m.ID], m.Address)
		}
	}
	quarantined := map[raft.StoreID]bool{at.Status.Store: at.Group.Checks.Quarantined}
	for a := range g.cluster.AskEach(following, g.group, inspect.StatusTimeout) {
		if group, ok := a.Group(g.group); ok {
			quarantined[a.Status.Store] = group.Checks.Quarantined
		}
	}
	return func(m raft.Member) string {
		switch {
		case !quarantined[m.Store]:
			return at.DescribeMember(m)
		case at.Follows(m):
			return "follows, quarantined"
		}
		return at.DescribeMember(m) + ", quarantined"
	}
}

// planView is the JSON output of `member plan`.
type planView struct {
	Refused string       `json:"refused"` // why the change would be refused; empty if it would be accepted
	Stages  []string     `json:"stages"`
	Before  int          `json:"may_fail_before"`
	During  int          `json:"may_fail_during"`
	After   int          `json:"may_fail_after"`
	Members []planMember `json:"members"`
}

type planMember struct {
	ID      raft.ServerID `json:"id"`
	Store   string        `json:"store"`
	Address string        `json:"address"`
	MovesTo string        `json:"moves_to,omitempty"` // the member's new address, if the change gives it one
	Now     string        `json:"now"`
	Then    string        `json:"then"`
	Heard   string        `json:"heard"`
	Behind  raft.Index    `json:"behind"`
}

// reportPlan prints a plan, and fails if the change would be refused.
func (g *adminCall) reportPlan(p raft.MembershipPlan) error {
	view := newPlanView(p)
	if g.flags.json {
		if err := printJSON(view); err != nil {
			return err
		}
	} else if err := printPlan(p, view); err != nil {
		return err
	}
	if p.Refused != nil {
		return fmt.Errorf("the change would be refused: %w", p.Refused)
	}
	return nil
}

func newPlanView(p raft.MembershipPlan) planView {
	v := planView{Before: p.Before, During: p.During, After: p.After, Stages: []string{}, Members: []planMember{}}
	if p.Refused != nil {
		v.Refused = p.Refused.Error()
	}
	for _, s := range p.Stages {
		v.Stages = append(v.Stages, describeQuorum(s))
	}
	for _, m := range p.Members {
		part := func(votes, learns bool) string {
			switch {
			case votes:
				return "voter"
			case learns:
				return "learner"
			}
			return "-"
		}
		heard := "yes"
		switch {
		// The leader has not contacted the new server, but this command has.
		case !m.Votes && !m.Learns && m.Silent == raft.Never:
			heard = "new"
		case m.Heard:
		case m.Silent == raft.Never:
			heard = "never"
		default:
			heard = fmt.Sprintf("not for %v", units.RoundDuration(m.Silent))
		}
		v.Members = append(v.Members, planMember{
			ID: m.Member.ID, Store: m.Member.Store.String(), Address: m.Member.Address, MovesTo: plannedAddress(p, m.Member),
			Now: part(m.Votes, m.Learns), Then: part(m.WillVote, m.WillLearn), Heard: heard, Behind: m.Behind,
		})
	}
	return v
}

// plannedAddress returns the new address that a plan gives a member, or "" if the address stays the same.
func plannedAddress(p raft.MembershipPlan, m raft.Member) string {
	if len(p.Stages) == 0 {
		return ""
	}
	then, ok := p.Stages[len(p.Stages)-1].Find(m.ID, m.Store)
	if !ok || then.Address == m.Address {
		return ""
	}
	return then.Address
}

// describeQuorum returns the servers that must agree during one stage of a change.
func describeQuorum(m raft.Membership) string {
	of := func(list []raft.Member) string {
		var all []raft.ServerID
		for _, one := range list {
			all = append(all, one.ID)
		}
		return fmt.Sprintf("%d of %v", len(list)/2+1, all)
	}
	switch {
	case m.Joint():
		return fmt.Sprintf("old and new majority: %s and %s must agree", of(m.Voters), of(m.Outgoing))
	case m.Changing():
		for _, v := range m.WantedVoters {
			if !slices.ContainsFunc(m.Voters, func(o raft.Member) bool { return o.ID == v.ID && o.Store == v.Store }) {
				return fmt.Sprintf("new servers catch up: %s must agree", of(m.Voters))
			}
		}
		return fmt.Sprintf("the change is committed: %s must agree", of(m.Voters))
	}
	return fmt.Sprintf("settled: %s must agree", of(m.Voters))
}

func printPlan(p raft.MembershipPlan, v planView) error {
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SERVER\tNOW\tTHEN\tREACHABLE\tBEHIND\tADDRESS\tSTORE")
	for _, m := range v.Members {
		address := m.Address
		if m.MovesTo != "" {
			address += ", then " + m.MovesTo
		}
		behind := fmt.Sprint(m.Behind)
		if m.Heard == "never" { // The leader does not know what the member has.
			behind = "-"
		}
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\t%s\t%s\n", m.ID, m.Now, m.Then, m.Heard, behind, address, m.Store)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	fmt.Fprintf(stdout, "now: %s\n", describeQuorum(p.From.Membership))
	for i, s := range v.Stages {
		fmt.Fprintf(stdout, "step %d: %s\n", i+1, s)
	}
	if len(p.Stages) == 0 && p.Refused == nil {
		fmt.Fprintln(stdout, "nothing to do: the change has already been made")
	}
	fmt.Fprintln(stdout, describeFaultTolerance("before", p.Before))
	fmt.Fprintln(stdout, describeFaultTolerance("during", p.During))
	fmt.Fprintln(stdout, describeFaultTolerance("after", p.After))
	return nil
}

func describeFaultTolerance(when string, n int) string {
	switch {
	case n < 0:
		return fmt.Sprintf("%s: no majority, %d more servers must answer", when, -n)
	case n == 0:
		return fmt.Sprintf("%s: one more failure would stop the cluster", when)
	case n == 1:
		return fmt.Sprintf("%s: one more server may fail", when)
	}
	return fmt.Sprintf("%s: %d more servers may fail", when, n)
}

func printJSON(value any) error {
	enc := json.NewEncoder(dataOut)
	enc.SetIndent("", "  ")
	return enc.Encode(value)
}
