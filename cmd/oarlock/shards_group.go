package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/raft"
)

func newGroup() *cobra.Command {
	c := &cobra.Command{
		Use: "group", Short: "Show and move the groups of shards",
		Long: "Each shard is one group. SHARD names it as SET/NUMBER, such as users/7, or by the group's id. For a single\n" +
			"named group, create a set with one shard. `oarlock status` shows the groups that the application has opened.",
		Args: rejectUnknownSubcommand, RunE: showHelp,
	}
	show := new(memberFlags).newAdminCommand("show [CONFIG] SHARD", "Show one shard", "", func(g *adminCall, words []string) error {
		shard, err := g.findShard(words[0])
		if err != nil {
			return err
		}
		return g.showShard(shard)
	})
	move := newMovingCommand("move [CONFIG] SHARD FROM TO", "Move a shard's replica from one server to another", (*adminCall).moveShard)
	move.Long = "Moves the replica on server FROM to server TO, and waits until that is done. It is safe to repeat the command.\n" +
		"Unless balancing is paused, another shard may move the opposite way; if this one would move back, the\n" +
		"command refuses. `oarlock leader transfer ID --group SHARD` moves the leader."
	c.AddCommand(newGroupList(), show, move)
	return c
}

// shardRow is a shard as JSON. Scripts rely on the names.
type shardRow struct {
	Set             string          `json:"set"`
	Shard           int             `json:"shard"`
	Group           raft.GroupID    `json:"group"`
	State           string          `json:"state"`
	Servers         []raft.ServerID `json:"servers"`
	Wanted          []raft.ServerID `json:"wanted"`
	PreferredLeader raft.ServerID   `json:"preferred_leader"`
	Problem         string          `json:"problem"`
}

func newShardRow(s client.ShardInfo) shardRow {
	s.Servers, s.Wanted = append([]raft.ServerID{}, s.Servers...), append([]raft.ServerID{}, s.Wanted...)
	return shardRow(s)
}

// describeServers returns a shard's servers, and those to which it moves.
func (r shardRow) describeServers() string {
	text := commaList(r.Servers)
	if !slices.Equal(r.Servers, r.Wanted) {
		text += " -> " + commaList(r.Wanted)
	}
	return text
}

// shardFilter holds the flags of `group list`.
type shardFilter struct {
	set         string
	server      uint64
	problems    bool
	skip, limit uint
}

func newGroupList() *cobra.Command {
	var f shardFilter
	c := new(memberFlags).newAdminCommand("list [CONFIG]", "List the shards and their servers", "", func(g *adminCall, _ []string) error {
		sets, err := f.selectSets(g)
		if err != nil {
			return err
		}
		var observed map[raft.GroupID]string
		var incomplete error
		if f.problems && len(sets) > 0 {
			observed, incomplete = observedProblems(g.cluster.Observe(0, probeTimeout, true).Shards)
		}
		return cmp.Or(f.printPage(g, f.selectShards(sets, observed)), incomplete)
	})
	c.Flags().StringVar(&f.set, "set", "", "list only the shards of this set")
	c.Flags().Uint64Var(&f.server, "server", 0, "list only the shards that server `ID` has or is to get")
	c.Flags().BoolVar(&f.problems, "problems", false, "list only the shards that cannot work or move")
	c.Flags().UintVar(&f.limit, "limit", 100, "list at most this many shards; 0 lists all")
	c.Flags().UintVar(&f.skip, "skip", 0, "leave out this many shards at the start")
	return c
}

func (f *shardFilter) selectSets(g *adminCall) ([]client.ShardSetInfo, error) {
	if f.set == "" {
		return g.client.ListShards(g.ctx)
	}
	set, err := g.findSet(f.set)
	return []client.ShardSetInfo{set}, err
}

func (f *shardFilter) selectShards(sets []client.ShardSetInfo, observed map[raft.GroupID]string) []shardRow {
	rows := []shardRow{}
	for _, set := range sets {
		for _, s := range set.Shards {
			s.Problem = cmp.Or(s.Problem, observed[s.Group])
			if (f.server == 0 || slices.Contains(slices.Concat(s.Servers, s.Wanted), raft.ServerID(f.server))) && (!f.problems || s.Problem != "") {
				rows = append(rows, newShardRow(s))
			}
		}
	}
	return rows
}

// observedProblems returns the problems that `oarlock status` shows. The catalog knows only which servers are down, not
// which replicas have stopped. With an error, there may be further problems.
func observedProblems(shards *inspect.Shards) (_ map[raft.GroupID]string, incomplete error) {
	if shards == nil { // The caller has found a set, so the servers that have it were too slow.
		shards = &inspect.Shards{Failure: errors.New("no server has reported its shards")}
	}
	if shards.Failure != nil {
		incomplete = withCode(exitNoResult, fmt.Errorf("the list may be incomplete: %w; see `oarlock status`", shards.Failure))
	}
	problems := make(map[raft.GroupID]string)
	for _, p := range shards.Problems {
		problems[p.Group] = tableCell(strings.Join(p.Notes, "; "))
	}
	return problems, incomplete
}

func (f *shardFilter) printPage(g *adminCall, all []shardRow) error {
	total := uint(len(all))
	first := min(f.skip, total)
	end := first + min(cmp.Or(f.limit, total), total-first)
	if g.flags.json {
		return printJSON(map[string]any{"shards": all[first:end], "total": total})
	}
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SHARD\tGROUP\tSTATE\tSERVERS\tPREFERRED\tPROBLEM")
	for _, r := range all[first:end] {
		fmt.Fprintf(w, "%s/%d\t%d\t%s\t%s\t%d\t%s\n", r.Set, r.Shard, r.Group, r.State, r.describeServers(), r.PreferredLeader, r.Problem)
	}
	err := w.Flush()
	if end < total {
		fmt.Fprintf(stderr, "%d more shards follow: use --skip %d, or --limit 0 for all\n", total-end, end)
	}
	return err
}

// showShard prints what the catalog records of a shard, and asks its servers for the leader.
func (g *adminCall) showShard(s client.ShardInfo) error {
	view := struct {
		shardRow
		Leader raft.ServerID `json:"leader"`
	}{shardRow: newShardRow(s)}
	leader := "none found"
	if s.Group != 0 {
		if found := g.cluster.SearchLeader(s.Group).Leader; found != nil {
			view.Leader, leader = found.Status.Server, fmt.Sprint(found.Status.Server)
		}
	}
	if g.flags.json {
		return printJSON(view)
	}
	fmt.Fprintf(stdout, "shard %s is group %d: %s, servers %s, leader %s (preferred: %d)\n",
		s, s.Group, s.State, view.describeServers(), leader, s.PreferredLeader)
	if s.Problem != "" {
		fmt.Fprintln(stdout, s.Problem)
	}
	return nil
}

func (g *adminCall) moveShard(words []string) error {
	from, fromErr := parseServerID(words[1])
	to, err := parseServerID(words[2])
	if err = cmp.Or(fromErr, err); err != nil {
		return err
	} else if from == to {
		return withCode(exitUsage, errors.New("FROM and TO must be different servers"))
	}
	group, err := g.findShardGroup(words[0])
	if err != nil {
		return err
	}
	if err := g.client.MoveShard(g.ctx, group, from, to); err != nil {
		return err
	}
	shard, err := g.findShard(words[0])
	if err != nil {
		return err
	}
	return g.showShard(shard)
}
