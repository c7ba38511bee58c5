package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
)

func newStatus() *cobra.Command {
	var timeout time.Duration
	var asJSON, everyGroup bool
	var group groupFlag
	c := withConfigArg(&cobra.Command{
		Use:   "status [CONFIG]",
		Short: "Show the state of every server",
		Long: "Asks every server in CONFIG for the state of all its groups. The NOTE column is empty for a healthy server;\n" +
			"otherwise it describes the problem and what to do. The command works without a majority.\n\n" +
			"With more than 100 groups, it shows the groups that need attention, and totals for each server.\n\n" +
			"In a cluster with shards, further tables show the sets, the replicas and leaders of each server, the moves,\n" +
			"and the shards that have problems. No shard is woken.\n\n" +
			"A verdict follows on standard error, such as \"2 of 3 servers up; one more failure stops the cluster\",\n" +
			"and then the time of the last good backup, if there is one, notes about restores, settings, addresses and\n" +
			"clocks, and what the loss of each zone would stop.\n\n" +
			"Without --timeout, the command also waits up to 10 s longer for a slow lookup of a host name.\n\n" +
			"The table also shows members that CONFIG does not list, but they do not affect the exit status. With TLS\n" +
			"or --json, they are only named on standard error.\n\n" +
			"If there is no leader, a second table shows each server's last log entry and why the server has not been\n" +
			"elected.\n\n" +
			"The exit status is 1 if any of these is true: a group or a shard has no leader; two servers report\n" +
			"themselves as leader of a group; a server runs on a store that the others do not recognize; no server has\n" +
			"the state; a witness leads; the servers have several histories.\n\n" + statusJSONHelp + shardsJSONHelp + zonesJSONHelp,
	}, func(c *cobra.Command, path string, _ []string) error {
		var clash error
		conf, err := target{path: path, timeout: givenTimeout(c), observes: true, onClash: func(err error) { clash = err }}.load(c.Context())
		if err != nil {
			return err
		}
		cluster := inspectCluster(conf)
		cluster.AwaitsLookups = !c.Flags().Changed("timeout")
		cluster.Limit = givenTimeout(c)
		return errors.Join(printStatus(cluster, group.id, timeout, asJSON, everyGroup), clash)
	})
	c.Flags().DurationVar(&timeout, "timeout", 2*time.Second, "how long to wait for each server")
	c.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	c.Flags().BoolVar(&everyGroup, "all", false, "print a row for every group, even if there are more than 100")
	group.addTo(c, groupFilterHelp)
	return c
}

// reportUnasked warns about members that the configuration file does not list, if TLS is on. They cannot be queried
// without their client addresses.
func reportUnasked(conf *config.Config, listed []inspect.Answer) {
	advice := "add it with its client_address to see its state"
	if isGenerated(conf.Path()) {
		advice = "to see its state, pass the data directory or an address instead of the file"
	}
	if conf.TLS.Enabled() {
		for _, m := range inspect.UnlistedMembers(listed) {
			reportUnlisted(conf, m, advice)
		}
	}
}

func reportUnlisted(conf *config.Config, m raft.Member, advice string) {
	fmt.Fprintf(stderr, "%s does not list member %d at %s; %s\n", conf.Path(), m.ID, m.Address, advice)
}

// noAnswerError returns the error of a status command that no server has answered.
func noAnswerError(conf *config.Config, answers []inspect.Answer) error {
	if _, err := newDialer(conf); err != nil {
		return errors.New("no server was asked: " + err.Error()) // Wrapping err would change the exit status.
	}
	if err := (&inspect.LeaderSearch{Answers: answers}).Refusal(); err != nil {
		return err
	}
	return fmt.Errorf("no server of %s answers; the NOTE column says why. If they are stopped, %s",
		conf.Path(), startAdvice("them", conf.Path(), "ID"))
}

// printStatusTables prints the table of all servers, and the notes and elections of those in the configuration file. If
// there are many groups and complete is false, it prints only a few groups, followed by totals.
func printStatusTables(all, listed statusView, answers []inspect.Answer, complete bool) (err error) {
	groups, leaderless := inspect.LeaderlessGroups(answers)
	if complete || len(groups) <= health.GroupsListedMax {
		err = all.print()
	} else {
		err = errors.Join(all.shortened().print(), all.printTotals())
		listed, leaderless = listed.shortened(), leaderless[:min(len(leaderless), 1)]
	}
	printUpgradeNotes(listed)
	for _, id := range leaderless {
		if len(withoutDefaultGroup(groups)) > 0 {
			fmt.Fprintf(stdout, "\ngroup %d has no leader:", id)
		}
		err = errors.Join(err, printElections(answers, id))
	}
	return err
}

// printObservation prints the tables, or JSON.
func printObservation(conf *config.Config, o inspect.Observation, zones []client.ZoneLoss, asJSON, everyGroup bool) error {
	view := newStatusView(o.Listed, o.Conflicts)
	if asJSON {
		for _, m := range inspect.UnlistedMembers(o.Listed) {
			reportUnlisted(conf, m, "--json shows only the servers in the file")
		}
		view.Zones = zones
		return printJSON(view.withShards(o.Shards, o.ShardAnswers))
	}
	reportUnasked(conf, o.Listed)
	all := newStatusView(o.All, o.Conflicts)
	if everyGroup {
		all = all.withShards(o.Shards, o.ShardAnswers)
	}
	if err := printStatusTables(all, view, o.Listed, everyGroup); err != nil {
		return err
	}
	return printShardStatus(o.Shards, everyGroup)
}

func printStatus(cluster inspect.Cluster, group raft.GroupID, timeout time.Duration, asJSON, everyGroup bool) error {
	conf := cluster.Config
	o := cluster.Observe(group, timeout, !asJSON)
	var zones []client.ZoneLoss
	if group == 0 {
		zones = o.ZoneLosses()
	}
	if err := printObservation(conf, o, zones, asJSON, everyGroup); err != nil {
		return err
	}
	if denied := slices.IndexFunc(o.Listed, func(a inspect.Answer) bool { return errors.Is(a.Err, client.ErrDenied) }); denied >= 0 {
		return o.Listed[denied].Err
	}
	if len(o.Conflicts) == 0 { // Skip the verdict if the servers have diverged: it would count only one side.
		printVerdict(o.All, o.Shards, conf.Timing.ElectionTimeoutMax)
		printLastBackups(stderr, o.All, o.Shards, time.Now())
	}
	printRestoreReports(stderr, o.All)
	printShardNotes(o.Shards)
	printServerNotes(stderr, o.All)
	printZoneLosses(stderr, o, zones)
	if note := cluster.ZoneNote(o); note != "" {
		fmt.Fprintln(stderr, note)
	}
	if !slices.ContainsFunc(o.Listed, func(a inspect.Answer) bool { return a.Err == nil }) {
		return noAnswerError(conf, o.Listed)
	}
	return cluster.Failure(o, group)
}

// probeTimeout is how long a command waits for a server that may not be running.
const probeTimeout = 2 * time.Second

// replicaNotes returns the NOTE column of a replica: its problems, then temporary states such as a leadership transfer.
func replicaNotes(g client.GroupStatus) []string {
	replica := inspect.ReplicaHealth(g)
	notes := append([]string{}, replica.Problems()...)
	if waiting := replica.Waiting(); waiting != "" {
		notes = append(notes, waiting)
	}
	if g.Transferring {
		notes = append(notes, "transferring leadership")
	}
	if g.Membership.Membership.Changing() && g.Role == raft.RoleLeader.String() {
		notes = append(notes, "changing the membership: "+describeStage(g.Membership.Membership))
	}
	return notes
}
