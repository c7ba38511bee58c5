package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
)

// memberFlags holds the flags of the member and leader commands.
type memberFlags struct {
	timeout time.Duration
	json    bool
	force   bool
	learner bool
	from    uint64
	leader  uint64                 // --from of the leader commands
	isSet   func(flag string) bool // reports whether the user has set a flag
	store   string
	address string
	group   groupFlag
}

// newAdminCommand returns a subcommand of `member` or `leader`. The subcommand connects to the cluster and then calls
// run. If groupHelp is empty, the subcommand has no --group flag.
func (f *memberFlags) newAdminCommand(use, short, groupHelp string, run func(g *adminCall, words []string) error) *cobra.Command {
	c := withConfigArg(&cobra.Command{Use: use, Short: short}, func(c *cobra.Command, path string, words []string) error {
		deadline, cluster := time.Now().Add(f.timeout), target{path: path, timeout: f.timeout, pool: new(remote.Pool)}
		defer cluster.pool.Close()
		if c.Name() == "verify" { // Its status 1 means that replicas differ.
			cluster.exit = exitNoResult
		}
		conf, written, err := cluster.loadWithOriginal(c.Context())
		if err != nil {
			return err
		}
		cl, err := newPooledAdminClient(conf, cluster.pool, f.group.id)
		if err != nil {
			return err
		}
		ctx, stop := signalContext(c.Context())
		defer stop()
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		g := &adminCall{
			flags: f, conf: conf, written: written, cluster: cluster.inspect(conf), pool: cluster.pool,
			client: cl, ctx: ctx, group: f.group.orDefault(),
		}
		g.cluster.Limit, g.cluster.AwaitsLookups = f.timeout, f.timeout >= 2*remote.LookupWait
		defer func() { _ = g.client.Close() }() // The client has no session to close.
		err = run(g, words)
		return g.cluster.ExplainTimeout(g.group, err)
	})
	f.isSet = func(flag string) bool { return c.Flags().Changed(flag) }
	c.Flags().DurationVar(&f.timeout, "timeout", time.Minute, "how long to wait for the result")
	c.Flags().BoolVar(&f.json, "json", false, "print JSON")
	if groupHelp != "" {
		f.group.addTo(c, groupHelp)
	}
	return c
}

// expectedIndex returns the index of the membership that a change must start from. `--from 0` means the initial
// membership. Without the flag, the result is 0, which accepts any membership.
func (f *memberFlags) expectedIndex() raft.Index {
	if f.isSet("from") && f.from == 0 {
		return raft.FromBootstrap
	}
	return raft.Index(f.from)
}

func newMember() *cobra.Command {
	c := &cobra.Command{
		Use:   "member",
		Short: "Show and change the members of a cluster",
		Long: "Membership changes are atomic. A new voter first receives the log, and starts voting once it has caught\n" +
			"up. If it does not catch up, the membership stays unchanged. It is safe to repeat a command: if the\n" +
			"whole change has already been made, the command does nothing and succeeds. Use `oarlock member plan` to\n" +
			"preview a change.\n\n" +
			"Each group has its own members. A change covers every group that has the server as a member, and adds a\n" +
			"server to the groups that it has opened. If it is interrupted, repeat it.\n\n" +
			"Shards follow the members of group 1 by themselves. A cluster with shards adds servers as learners once it\n" +
			"has five voters, and removes a server only after `oarlock member drain`.\n\n" + severalChangesHelp,
		Args: rejectUnknownSubcommand, RunE: showHelp,
	}
	c.AddCommand(newMemberList(), newMemberWait(), newMemberPlan(), newMemberCancel(), newMemberDrain())
	for _, v := range memberVerbs {
		c.AddCommand(newMemberChange(v))
	}
	return c
}

// memberVerb describes the subcommand for one kind of membership change.
type memberVerb struct {
	word, use, short, long string
	forceHelp              string // the help text of --force
	kind                   raft.ChangeKind
	hasNewStore            bool // the change brings in a store that the group does not know yet
}

var memberVerbs = []memberVerb{
	{
		word: "add", use: "add [CONFIG] ID[@HOST:PORT]...", kind: raft.ChangeAddVoter, hasNewStore: true,
		short: "Add servers that wait to become members",
		long: "Adds servers. Start each one first: from a list of members with an empty data directory, or on a store\n" +
			"from `oarlock join`. If CONFIG does not list a server, append its address: 4@10.0.0.4:4501. New\n" +
			"servers start voting once they have caught up. With --learner, they receive the log but do not vote.\n" +
			"A spare (see `oarlock join --spare`) is always added as a learner.\n\n" +
			"On loopback, a server without a store is added only if each member that answers lists it, or may not bootstrap\n" +
			"(start.no_bootstrap in the settings file).",
		forceHelp: "add the servers even if the cluster could lose its majority",
	},
	{
		word: "remove", use: "remove [CONFIG] ID...", kind: raft.ChangeRemove,
		short: "Remove servers",
		long: "Removes servers. The leader can remove itself: it completes the change and transfers leadership. A removed server\n" +
			"does not exit by itself. Stop it, and keep its data directory until you are sure that it is not needed.\n\n" +
			"If a server has shards, run `oarlock member drain` first.",
		forceHelp: "remove the servers even if they have shards, or if the cluster could lose its majority",
	},
	{
		word: "promote", use: "promote [CONFIG] ID...", kind: raft.ChangePromote,
		short: "Promote learners to voters", forceHelp: "promote the servers even if the cluster could lose its majority",
	},
	{
		word: "demote", use: "demote [CONFIG] ID...", kind: raft.ChangeDemote,
		short: "Demote voters to learners", forceHelp: "demote the servers even if the cluster could lose its majority",
	},
	{
		word: "replace", use: "replace [CONFIG] ID[@HOST:PORT]", kind: raft.ChangeReplace, hasNewStore: true,
		short: "Replace the lost store of a server",
		long: "Updates the membership so that the server with the given ID uses a new store (data directory) in place\n" +
			"of the one it lost.\n\n" +
			"Before you run this command, make sure that the server is not running on its old data directory. Move\n" +
			"that directory away, format a new store with `oarlock join`, and start the server. The command fails\n" +
			"while the old store is reachable.\n\n" +
			"A server that starts from a list needs no `oarlock join`. With a list of only itself, it waits for this\n" +
			"command; on loopback, that needs start.no_bootstrap.\n\n" +
			"With shards, it succeeds only when each of them has the new store. If it times out, repeat it. Do not stop\n" +
			"or replace another server until it has succeeded.",
		forceHelp: "replace the store even if the old one is reachable, and even if the cluster could lose its majority",
	},
	{
		word: "address", use: "address [CONFIG] ID ADDRESS", kind: raft.ChangeAddress,
		short: "Record the new address of a server",
		long: "Records the address at which the other servers reach server ID.\n\n" +
			"First change the server's `address` in its configuration file, and start the server at the new address.\n" +
			"The other servers try both the old and the new address until this command has recorded the new one.\n" +
			"Afterwards, update the configuration file on every machine.\n\n" +
			"A server that starts from a list of members records its new address by itself.",
		forceHelp: "record the address even if the server does not answer there",
	},
}

// severalChangesHelp is the help text about combining changes in one command.
const severalChangesHelp = "To make several changes atomically, list them in one command. This example removes server 4 and demotes\n" +
	"server 3:\n\n" +
	"  oarlock member remove cluster.toml 4 demote 3"

func newMemberChange(v memberVerb) *cobra.Command {
	f := &memberFlags{}
	var dryRun bool
	c := f.newAdminCommand(v.use, v.short, groupFilterHelp, func(g *adminCall, words []string) error {
		changes, err := g.resolveChanges(append([]string{v.word}, words...))
		if err != nil {
			return err
		}
		change := raft.MembershipChange{Changes: changes, From: f.expectedIndex(), Forced: f.force}
		if dryRun {
			return g.planChange(change)
		}
		return g.changeMembership(change)
	})
	c.Flags().BoolVar(&dryRun, "dry-run", false, "show what would happen, as \"member plan\" does, but change nothing")
	c.Long = cmp.Or(v.long, v.short+".")
	if strings.HasSuffix(v.use, "...") {
		c.Long += "\n\n" + severalChangesHelp
	}
	f.addChangeFlags(c, v)
	return c
}

func newMemberPlan() *cobra.Command {
	f := &memberFlags{}
	c := f.newAdminCommand("plan [CONFIG] CHANGE...", "Show what a change would do, without making it", groupFilterHelp, func(g *adminCall, words []string) error {
		changes, err := g.resolveChanges(words)
		if err != nil {
			return err
		}
		return g.planChange(raft.MembershipChange{Changes: changes, From: f.expectedIndex(), Forced: f.force})
	})
	c.Long = "CHANGE consists of the arguments that you would pass to `oarlock member`, without CONFIG. This example\n" +
		"previews adding servers 4 and 5 and removing server 1:\n\n" +
		"  oarlock member plan cluster.toml add 4 5 remove 1\n\n" +
		"--learner applies to all servers that are added. Exit status 1: the cluster would refuse the change now."
	f.addChangeFlags(c, memberVerbs...)
	return c
}

// addChangeFlags adds the flags that the given kinds of change accept.
func (f *memberFlags) addChangeFlags(c *cobra.Command, verbs ...memberVerb) {
	is := func(ok func(memberVerb) bool) bool { return slices.ContainsFunc(verbs, ok) }
	force := "show the plan as if the change were made with --force"
	if len(verbs) == 1 {
		force = verbs[0].forceHelp
	}
	c.Flags().BoolVar(&f.force, "force", false, force)
	c.Flags().Uint64Var(&f.from, "from", 0, "fail if the membership has changed since `ENTRY`, the index that 'member list' printed")
	if is(func(v memberVerb) bool { return v.hasNewStore }) {
		c.Flags().StringVar(&f.store, "store", "", "store id of the new server (default: ask the server)")
		c.Flags().StringVar(&f.address, "address", "", "address of the new server (an alternative to writing ID@HOST:PORT)")
	}
	if is(func(v memberVerb) bool { return v.kind == raft.ChangeAddVoter }) {
		c.Flags().BoolVar(&f.learner, "learner", false, "add the servers as learners, which receive the log but do not vote")
	}
}

func newMemberCancel() *cobra.Command {
	f := &memberFlags{}
	return f.newAdminCommand("cancel [CONFIG]", "Cancel a change while its new servers are catching up", groupFilterHelp, func(g *adminCall, _ []string) error {
		return g.changeMembership(raft.MembershipChange{Cancel: true})
	})
}

// changeMembership makes the change and prints the new membership.
func (g *adminCall) changeMembership(c raft.MembershipChange) error {
	several, err := g.prepareChange()
	if err != nil {
		return err
	}
	for _, one := range c.Changes {
		if one.Kind == raft.ChangeRemove && (!several || g.sharded) {
			g.mentionUnknownServer(one.Member.ID)
		}
		if one.Kind == raft.ChangeAddVoter && !g.flags.json && !g.sharded {
			fmt.Fprintf(stderr, "if the change is accepted, server %d receives the log first and starts voting "+
				"once it has caught up\n", one.Member.ID)
		}
	}
	return g.changeAllGroups(c, several)
}

// mentionUnknownServer warns if an id is neither in the configuration file nor a member, and so is probably mistyped.
// Removing such a server is not an error, so that the command can be repeated.
func (g *adminCall) mentionUnknownServer(id raft.ServerID) {
	if _, err := g.conf.Member(id); err == nil {
		return
	}
	at, err := g.client.Members(g.ctx) // An error only skips the warning; the membership change will report the cause.
	if err == nil && !slices.ContainsFunc(at.Membership.Members(), func(m raft.Member) bool { return m.ID == id }) {
		fmt.Fprintf(stderr, "server %d is not a member of group %d: the id is wrong, or the server was removed earlier\n", id, g.group)
	}
}
