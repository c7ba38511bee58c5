package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/wire"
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
			"and then the time of the last good backup, if there is one, and notes about the servers' settings.\n\n" +
			"The table also shows members that CONFIG does not list, but they do not affect the exit status. With TLS\n" +
			"or --json, they are only named on standard error.\n\n" +
			"If there is no leader, a second table shows each server's last log entry and why the server has not been\n" +
			"elected.\n\n" +
			"The exit status is 1 if any of these is true: a group or a shard has no leader; two servers report\n" +
			"themselves as leader of a group; a server runs on a store that the others do not recognize; no server has\n" +
			"the state.\n\n" + statusJSONHelp + shardsJSONHelp,
	}, func(c *cobra.Command, path string, _ []string) error {
		if err := checkDurationFlags(c); err != nil {
			return err
		}
		conf, err := loadConfig(path)
		if err != nil {
			return err
		}
		return printStatus(conf, group.id, timeout, asJSON, everyGroup)
	})
	c.Flags().DurationVar(&timeout, "timeout", 2*time.Second, "how long to wait for each server")
	c.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	c.Flags().BoolVar(&everyGroup, "all", false, "print a row for every group, even if there are more than 100")
	group.addTo(c, groupFilterHelp)
	return c
}

// askAllMembers asks all members in the configuration file for one group, or for all groups if group is 0. The answers
// are sorted by server id.
func askAllMembers(conf *config.Config, group raft.GroupID, timeout time.Duration) []memberAnswer {
	return sortAnswers(slices.Collect(newMemberSurvey(conf, conf.ClientAddresses(), group, timeout).answers))
}

func sortAnswers(answers []memberAnswer) []memberAnswer {
	slices.SortFunc(answers, func(a, b memberAnswer) int { return cmp.Compare(a.id, b.id) })
	return answers
}

// unlistedMembers returns the servers that were not asked, but are in the newest known membership of some group.
func unlistedMembers(answers []memberAnswer) []raft.Member {
	newest := make(map[raft.GroupID]raft.MembershipAt)
	for _, a := range answers {
		for _, g := range a.status.Groups {
			if known, ok := newest[g.Group]; !ok || g.Membership.Index > known.Index {
				newest[g.Group] = g.Membership
			}
		}
	}
	members := make(map[raft.ServerID]raft.Member)
	for _, group := range slices.Sorted(maps.Keys(newest)) {
		for _, m := range newest[group].Membership.Members() {
			members[m.ID] = m
		}
	}
	for _, a := range answers {
		delete(members, a.id)
	}
	return slices.SortedFunc(maps.Values(members), func(a, b raft.Member) int { return cmp.Compare(a.ID, b.ID) })
}

// askUnlistedMembers returns the answers of the members that the configuration file lacks, if it can ask them.
func askUnlistedMembers(conf *config.Config, listed []memberAnswer, group raft.GroupID, timeout time.Duration) (answers []memberAnswer) {
	addresses := make(map[raft.ServerID]string)
	for _, m := range unlistedMembers(listed) {
		if !conf.TLS.Enabled() { // With TLS, the address in the membership accepts only servers.
			addresses[m.ID] = m.Address
		}
	}
	for a := range newMemberSurvey(conf, addresses, group, timeout).answers {
		if a.err == nil && a.status.Server != a.id {
			a.status, a.err = client.Status{}, fmt.Errorf("server %d answers at this address", a.status.Server)
		}
		answers = append(answers, a)
	}
	return answers
}

// reportUnasked names the members that askUnlistedMembers cannot ask.
func reportUnasked(conf *config.Config, listed []memberAnswer) {
	if conf.TLS.Enabled() {
		for _, m := range unlistedMembers(listed) {
			reportUnlisted(conf, m, "add it with its client_address to see its state")
		}
	}
}

func reportUnlisted(conf *config.Config, m raft.Member, advice string) {
	fmt.Fprintf(stderr, "%s does not list member %d at %s; %s\n", conf.Path(), m.ID, m.Address, advice)
}

// noAnswerError returns the error of a status command that no server has answered.
func noAnswerError(conf *config.Config, answers []memberAnswer) error {
	if _, err := newDialer(conf); err != nil {
		return errors.New("no server was asked: " + err.Error()) // Wrapping err would change the exit status.
	}
	if err := (&leaderSearch{answers: answers}).refusal(); err != nil {
		return err
	}
	return fmt.Errorf("no server of %s answers; the NOTE column says why. If they are stopped, %s",
		conf.Path(), startAdvice("them", conf.Path(), "ID"))
}

// printStatusTables prints the table of all servers, and the notes and elections of those in the configuration file.
// Unless complete is set, totals stand for most groups.
func printStatusTables(all, listed statusView, answers []memberAnswer, complete bool) (err error) {
	groups, leaderless := listed.leaderlessGroups()
	if complete {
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

// observation is what `oarlock status` has learned.
type observation struct {
	listed    []memberAnswer // the servers in the configuration file, without the catalog and the shards
	all       []memberAnswer // the same, and the other members if they had to be asked for the shards
	conflicts map[replicaKey][]string

	shards       *shardsView    // nil without a catalog
	shardAnswers []memberAnswer // all members, with all groups
}

func observe(conf *config.Config, group raft.GroupID, timeout time.Duration) (o observation) {
	o.listed = askAllMembers(conf, group, timeout)
	if group == 0 && showsCatalog(o.listed, true) {
		withUnlisted := func() []memberAnswer {
			return sortAnswers(slices.Concat(o.listed, askUnlistedMembers(conf, withoutShards(o.listed), group, timeout)))
		}
		load := func(answers []memberAnswer) (*catalog.State, error) {
			return loadNewestCatalog(conf, answers, 10*timeout)
		}
		if o.shardAnswers = withUnlisted(); showsCatalog(o.listed, false) {
			o.shards, o.shardAnswers = observeShards(o.shardAnswers, func() []memberAnswer {
				o.listed = askAllMembers(conf, group, timeout)
				return withUnlisted()
			}, load, conf.Timing.ElectionTimeoutMax)
		}
		o.listed, o.all = withoutShards(o.listed), withoutShards(o.shardAnswers)
	}
	o.conflicts = findConflicts(o.listed)
	return o
}

// print prints the tables, or JSON. It completes o.all.
func (o *observation) print(conf *config.Config, group raft.GroupID, timeout time.Duration, asJSON, everyGroup bool) error {
	view := newStatusView(o.listed, o.conflicts)
	if asJSON {
		for _, m := range unlistedMembers(o.listed) {
			reportUnlisted(conf, m, "--json shows only the servers in the file")
		}
		if o.all == nil {
			o.all = o.listed
		}
		return printJSON(view.withShards(o.shards, o.shardAnswers))
	}
	if o.all == nil {
		o.all = sortAnswers(slices.Concat(o.listed, askUnlistedMembers(conf, o.listed, group, timeout)))
	}
	reportUnasked(conf, o.listed)
	all := newStatusView(o.all, o.conflicts)
	if everyGroup {
		all = all.withShards(o.shards, o.shardAnswers)
	}
	groups, _ := view.leaderlessGroups()
	if err := printStatusTables(all, view, o.listed, everyGroup || len(groups) <= health.GroupsListedMax); err != nil {
		return err
	}
	return o.shards.print(everyGroup)
}

func printStatus(conf *config.Config, group raft.GroupID, timeout time.Duration, asJSON, everyGroup bool) error {
	o := observe(conf, group, timeout)
	if len(o.conflicts) > 0 {
		// Two leaders are normal for a moment: a deposed leader may need an election timeout to notice and step down.
		time.Sleep(conf.Timing.ElectionTimeoutMax)
		o = observe(conf, group, timeout)
	}
	if err := o.print(conf, group, timeout, asJSON, everyGroup); err != nil {
		return err
	}
	answers, all, conflicts := o.listed, o.all, o.conflicts
	groups, leaderless := newStatusView(answers, conflicts).leaderlessGroups()
	onlyDefault := len(withoutDefaultGroup(groups)) == 0 && o.shards == nil
	if denied := slices.IndexFunc(answers, func(a memberAnswer) bool { return errors.Is(a.err, client.ErrDenied) }); denied >= 0 {
		return answers[denied].err
	}
	if len(conflicts) == 0 { // A count of servers would describe only one of the histories.
		printVerdict(all, o.shards, conf.Timing.ElectionTimeoutMax)
		printLastBackups(stderr, all, time.Now())
	}
	o.shards.printNotes(all, time.Now())
	printSettingNotes(stderr, all)
	switch stateless := statelessGroups(all); {
	case !slices.ContainsFunc(answers, func(a memberAnswer) bool { return a.err == nil }):
		return noAnswerError(conf, answers)
	case len(groups) == 0:
		return fmt.Errorf("no server of %s that answers has group %d", conf.Path(), cmp.Or(group, raft.DefaultGroup))
	case len(stateless) > 0:
		return fmt.Errorf("no server of %s that answers has the state of groups %v, so they serve nothing: start a voter that "+
			"has it, put a state machine's storage back, or restore a backup with `oarlock init --from-backup`", conf.Path(), stateless)
	case len(leaderless) > 0 && onlyDefault:
		return fmt.Errorf("no server of %s knows a leader: writes and linearizable reads are unavailable", conf.Path())
	case len(leaderless) > 0:
		return fmt.Errorf("no server of %s knows a leader of groups %s: their writes and linearizable reads are unavailable",
			conf.Path(), wire.NameGroups(leaderless))
	case len(conflicts) > 0:
		return fmt.Errorf("the servers of %s may have diverged into two histories: see the NOTE column for what to do", conf.Path())
	}
	return o.shards.err()
}

// probeTimeout is how long a command waits for a server that may not be running.
const probeTimeout = 2 * time.Second

// askAddress asks the server at an address for the status of its default group.
func askAddress(conf *config.Config, address string, timeout time.Duration) (client.Status, error) {
	return askServer(conf, address, raft.DefaultGroup, timeout)
}

// askServer gets a server's status, with one group, or with all groups if group is 0.
func askServer(conf *config.Config, address string, group raft.GroupID, timeout time.Duration) (client.Status, error) {
	a := newQuestion(conf, group, timeout).Ask(context.Background(), address)
	return a.Status, a.Err
}

// replicaHealth returns the facts by which package health judges a remote replica.
func replicaHealth(g client.GroupStatus) health.Replica {
	return health.Replica{
		Leader: g.Leader, Applied: g.Applied, Bootstrapped: g.Born, Missing: g.Missing, Removed: g.Removed,
		LostData: g.LostData, StorageHung: g.StorageHung, Failure: g.Fenced, Refusal: g.Refusal, NoSnapshot: g.NoSnapshot,
	}
}

// replicaNotes returns the NOTE column of a replica: its problems, then the states that it is passing through.
func replicaNotes(g client.GroupStatus) []string {
	replica := replicaHealth(g)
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
