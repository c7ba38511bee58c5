package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// stateTimeout is the default --timeout of the commands that hash or copy whole states.
const stateTimeout = 15 * time.Minute

func newStateCommand(use, short, groupHelp string, run func(g *adminCall, words []string) error) *cobra.Command {
	f := new(memberFlags)
	c := f.newAdminCommand(use, short, groupHelp, run)
	f.timeout, c.Flags().Lookup("timeout").DefValue = stateTimeout, stateTimeout.String()
	return c
}

func newVerify() *cobra.Command {
	var dismiss bool
	c := newStateCommand("verify [CONFIG]", "Compare the states of all replicas now", groupFilterHelp, func(g *adminCall, _ []string) error {
		action := client.CheckNow
		if dismiss {
			action = client.CheckDismiss
		}
		a := admin.Of(g.client)
		groups, err := a.ListGroups(g.ctx)
		if err != nil {
			return withCode(exitNoResult, err)
		}
		err = g.reportChecks(a.CheckGroups(g.ctx, groups, action))
		if exitStatus("", err) == exitNoResult {
			return g.cluster.ExplainSilentLearners(err)
		}
		return err
	})
	c.Long = "Compares the replicas of every group at one log entry. The exit status is 0 if every member was compared\n" +
		"and nothing differs, 1 if replicas differ, and 5 if none differ but some member was not compared.\n" +
		"Without a state hash, a member counts as compared only if its snapshot equals that of the others."
	c.Flags().BoolVar(&dismiss, "dismiss", false, "first end the reports of past differences, which no later check can end")
	return c
}

// checkView is the result of a check as JSON. Scripts rely on the names.
type checkView struct {
	Group       raft.GroupID       `json:"group"`
	Index       raft.Index         `json:"index"`
	Agrees      bool               `json:"agrees"`
	Compared    comparison         `json:"compared,omitempty"`
	Replicas    []replicaCheckView `json:"replicas"`
	Differences []differenceView   `json:"differences"`
	Unchecked   []string           `json:"unchecked,omitempty"`
}

type replicaCheckView struct {
	Server      raft.ServerID       `json:"server"`
	Outcome     client.CheckOutcome `json:"outcome"`
	Reason      string              `json:"reason"`
	Quarantined bool                `json:"quarantined"`
}

type differenceView struct {
	Kind    client.DifferenceKind `json:"kind"`
	Servers []raft.ServerID       `json:"servers"`
	Others  []raft.ServerID       `json:"others"`
	First   raft.Index            `json:"first"`
	Last    raft.Index            `json:"last"`
	Text    string                `json:"text"`

	AcrossBuilds bool `json:"-"` // only `member wait` uses it
}

// A comparison says what was compared between the replicas that agree. It is empty if none agrees.
type comparison string

const (
	comparedStates    comparison = "states"
	comparedSnapshots comparison = "snapshots"
	comparedNothing   comparison = "nothing"
)

var comparisonTexts = map[comparison]string{
	comparedStates:    "compared the state hashes",
	comparedSnapshots: "compared the snapshots",
	comparedNothing:   "compared nothing, because there is only one replica",
}

func comparisonOf(r client.CheckResult) comparison {
	switch i := slices.IndexFunc(r.Replicas, func(one client.ReplicaCheck) bool { return one.Outcome == client.OutcomeAgrees }); {
	case i < 0:
		return ""
	case len(r.Replicas) == 1:
		return comparedNothing
	case r.Replicas[i].Hashed:
		return comparedStates
	}
	return comparedSnapshots
}

func newCheckView(group raft.GroupID, r client.CheckResult) checkView {
	v := checkView{Group: group, Index: r.Index, Agrees: r.Agrees(), Compared: comparisonOf(r), Differences: []differenceView{}, Unchecked: r.Unchecked}
	for _, one := range r.Replicas {
		v.Replicas = append(v.Replicas, replicaCheckView{one.Server, one.Outcome, one.Reason, one.Quarantined})
	}
	for _, d := range r.Differences {
		v.Differences = append(v.Differences, differenceView(d))
	}
	return v
}

func (v checkView) print() {
	fmt.Fprintf(stdout, "group %d, entry %d:\n", v.Group, v.Index)
	for _, r := range v.Replicas {
		line := fmt.Sprintf("  server %d: %s", r.Server, r.Outcome)
		if r.Quarantined {
			line += ", quarantined"
		}
		if r.Reason != "" && r.Outcome == client.OutcomeAgrees { // Use a separate line, because scripts match this one.
			line += "\n    note: " + tableCell(r.Reason)
		} else if r.Reason != "" {
			line += ": " + tableCell(r.Reason)
		}
		fmt.Fprintln(stdout, line)
	}
	if v.Compared != "" {
		fmt.Fprintln(stdout, "  "+comparisonTexts[v.Compared])
	}
	for _, text := range v.Unchecked {
		fmt.Fprintln(stdout, "  note: "+tableCell(text))
	}
	for _, d := range v.Differences {
		fmt.Fprintln(stdout, "  "+tableCell(d.Text))
	}
}

func hasRemark(r client.ReplicaCheck) bool { return r.Reason != "" }

// reportChecks prints the results, and returns an error unless every replica of every group agrees.
func (g *adminCall) reportChecks(results []admin.Result[client.CheckResult]) (err error) {
	code, views := exitNoResult, []checkView{}
	var shards tally
	for _, r := range results {
		switch {
		case r.Err != nil:
			err = errors.Join(err, r.Failure())
			continue
		case len(r.Value.Differences) > 0:
			code, err = exitFailed, errors.Join(err, fmt.Errorf("%s: replicas differ", r.Name))
		case !r.Value.Agrees():
			err = errors.Join(err, fmt.Errorf("%s: not every member was compared", r.Name))
		case r.Set != "" && !g.flags.json && !slices.ContainsFunc(r.Value.Replicas, hasRemark):
			shards.add(r.Set + ": all replicas agree (" + comparisonTexts[comparisonOf(r.Value)] + ")")
			for _, text := range r.Value.Unchecked {
				shards.add(r.Set + ": note: " + tableCell(text))
			}
			continue
		}
		views = append(views, newCheckView(r.Group, r.Value))
	}
	if g.flags.json {
		return withCode(code, errors.Join(err, printJSON(views)))
	}
	for _, v := range views {
		v.print()
	}
	shards.printShards()
	return withCode(code, err)
}

func newState() *cobra.Command {
	c := &cobra.Command{
		Use:   "state",
		Short: "Save, replace or release the state of a replica that differs",
		Long: "Nothing is overwritten automatically, because the minority may be right. Save and compare the states first.\n\n" +
			"If the majority is right, replace the state of each server that differs. If the minority is right, release\n" +
			"it, transfer leadership to it, and replace the state of each other server with --force.",
		Args: rejectUnknownSubcommand, RunE: showHelp,
	}
	var dir, confirm string
	var replaced uint64
	var force bool
	save := newStateCommand("save [CONFIG]", "Write every replica's state at one entry to files", groupFilterHelp,
		func(g *adminCall, _ []string) error {
			return service.OutputOwner(g.conf, dir).Run(func() error { return g.saveStates(dir, raft.ServerID(replaced)) },
				clientTLS.Certificate, clientTLS.Key, clientTLS.Authorities)
		})
	save.PreRunE = func(*cobra.Command, []string) error { return checkDestination("--dir", dir) }
	save.Long = "Writes every replica's state at one entry. NAME.backup is a backup, and NAME.state has only the bytes of the\n" +
		"state machine's snapshot. NAME.txt has one line for each value and each row; compare those files with diff. A state\n" +
		"machine with its own format, other than MessagePack, gets no text."
	save.Flags().StringVar(&dir, "dir", "states", "directory for the files")
	save.Flags().Uint64Var(&replaced, "replaced", 0, "instead fetch the old state that server `ID` kept when its state was replaced")
	release := newStateCommand("release [CONFIG] ID", "Let a quarantined server serve again, although its state differs", groupRequiredHelp,
		func(g *adminCall, words []string) error { return g.releaseQuarantine(words[0], confirm) })
	release.Flags().StringVar(&confirm, "confirm", "", confirmHelp)
	replace := newStateCommand("replace [CONFIG] ID", "Replace a server's state with the majority's, and keep the old one", groupRequiredHelp,
		func(g *adminCall, words []string) error { return g.replaceState(words[0], force) })
	replace.Flags().BoolVar(&force, "force", false, "copy the leader's state even if no majority shares it, or it lacks writes")
	c.AddCommand(save, release, replace)
	return c
}

func (g *adminCall) saveStates(dir string, replaced raft.ServerID) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if replaced != 0 {
		return g.saveReplacedState(dir, replaced)
	}
	a := admin.Of(g.client)
	groups, err := a.ListGroups(g.ctx)
	if err != nil {
		return err
	}
	saved, files := []object{}, stateFiles{report: textOutput(g.flags.json)}
	for _, r := range a.SaveGroupStates(g.ctx, groups, dir) {
		err = errors.Join(err, r.Failure())
		for _, one := range r.Value.Check.Replicas {
			if path, ok := r.Value.Files[one.Server]; ok {
				fmt.Fprintf(textOutput(g.flags.json), "wrote %s (%s)\n", path, one.Outcome)
				err = errors.Join(err, files.extract(path))
				saved = append(saved, object{"group": r.Group, "server": one.Server, "file": path, "outcome": one.Outcome})
			}
		}
	}
	files.writeOptionalTexts(stderr)
	return errors.Join(err, printJSONIf(g.flags.json, saved))
}

func (g *adminCall) saveReplacedState(dir string, id raft.ServerID) error {
	if err := requireSingleGroup(g.ctx, g.client); err != nil {
		return err
	}
	path := filepath.Join(dir, fmt.Sprintf("group-%d-replaced-server-%d.backup", g.group, id))
	err := backup.CreateFile(path, func(to io.Writer) error {
		_, err := g.client.SavedState(g.ctx, id, 0, to)
		return err
	})
	if err != nil {
		return err
	}
	fmt.Fprintln(textOutput(g.flags.json), "wrote "+path)
	files := stateFiles{report: textOutput(g.flags.json)}
	err = files.extract(path)
	files.writeOptionalTexts(stderr)
	return errors.Join(err, printJSONIf(g.flags.json, []object{{"group": g.group, "server": id, "file": path}}))
}

// chosenReplica parses the server id argument of a command that works on one replica. CONFIG need not list the server.
func (g *adminCall) chosenReplica(word string) (id raft.ServerID, err error) {
	if _, err := fmt.Sscan(word, &id); err != nil || id == 0 || fmt.Sprint(uint64(id)) != word {
		return 0, withCode(exitUsage, fmt.Errorf("%q is not the id of a server", word))
	}
	return id, requireSingleGroup(g.ctx, g.client)
}

func (g *adminCall) releaseQuarantine(word, confirm string) error {
	id, err := g.chosenReplica(word)
	if err != nil {
		return err
	}
	fmt.Fprintln(stderr, "warning: the state of a released server can spread to other servers through snapshots")
	if err := g.confirmCluster(confirm); err != nil {
		return err
	}
	before, known := g.replicaStatus(id)
	if err := g.client.ReleaseQuarantine(g.ctx, id); err != nil {
		return err
	}
	view := object{"group": g.group, "server": id}
	if !known {
		return g.printOutcome(view, "server %d is not quarantined now; this command could not ask whether it was before", id)
	}
	view["was_quarantined"] = before.Checks.Quarantined
	if before.Checks.Quarantined {
		return g.printOutcome(view, "server %d was released from quarantine, and serves its own state again", id)
	}
	return g.printOutcome(view, "server %d was not quarantined", id)
}

// replicaStatus asks a server for the status of its replica. CONFIG need not list the server.
func (g *adminCall) replicaStatus(id raft.ServerID) (client.GroupStatus, bool) {
	address := g.conf.ClientAddresses()[id]
	if address == "" {
		if current, _ := g.cluster.SearchLeader(g.group).MostCurrent(); current != nil {
			group, _ := current.Group(g.group)
			m, _ := group.Membership.Membership.Member(id)
			address = m.Address
		}
	}
	if address == "" {
		return client.GroupStatus{}, false
	}
	status, err := g.cluster.Ask(address, g.group, inspect.StatusTimeout)
	group, ok := inspect.FindGroup(status, g.group)
	return group, ok && err == nil && status.Server == id
}

// replaceState replaces a server's state with the leader's, and then runs the check that ends the quarantine.
func (g *adminCall) replaceState(word string, force bool) (err error) {
	id, err := g.chosenReplica(word)
	if err != nil {
		return err
	}
	done, err := g.client.ReplaceState(g.ctx, id, force)
	if err != nil {
		return err
	}
	view := object{"group": g.group, "server": id, "from": done.From}
	defer func() { err = errors.Join(err, printJSONIf(g.flags.json, view)) }()
	fmt.Fprintf(textOutput(g.flags.json), "server %d now has the state of server %d; `oarlock state save %s --replaced %d` fetches its old state\n",
		id, done.From, g.targetArgs(), id)
	result, err := admin.Of(g.client).Check(g.ctx, client.CheckNow)
	if err != nil {
		return withCode(exitNoResult, fmt.Errorf("the new state was not verified; run `oarlock verify`: %w", err))
	}
	check := newCheckView(g.group, result)
	view["check"] = check
	if !g.flags.json {
		check.print()
	}
	for _, r := range result.Replicas {
		if r.Server == id && r.Quarantined {
			return fmt.Errorf("server %d is still quarantined; run `oarlock verify` once every member is running", id)
		}
	}
	return nil
}
