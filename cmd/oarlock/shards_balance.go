package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

// movingTimeout is the default --timeout of the commands that wait while shards move.
const movingTimeout = time.Hour

func newMovingCommand(use, short string, run func(g *adminCall, words []string) error) *cobra.Command {
	f := new(memberFlags)
	c := f.newAdminCommand(use, short, "", run)
	f.timeout, c.Flags().Lookup("timeout").DefValue = movingTimeout, movingTimeout.String()
	return c
}

// progressSilenceMax is how long a command waits for a progress report on shard moves before it prints a warning.
const progressSilenceMax = 10 * time.Second

// printMoveProgress returns a function that prints the progress when it has changed, but not too often. While the catalog
// has no leader, nothing calls that function, so a timer prints a warning instead. stop cancels the timer.
func printMoveProgress(to io.Writer) (report func(client.MoveProgress), stop func() bool) {
	printed, last := time.Now(), ""
	silence := time.AfterFunc(progressSilenceMax, func() {
		fmt.Fprintf(to, "waiting: no report of progress for %v; check with `oarlock status` that the catalog has a leader\n", progressSilenceMax)
	})
	return func(p client.MoveProgress) {
		silence.Reset(progressSilenceMax)
		if line := p.String(); p.Left > 0 && line != last && time.Since(printed) >= groupProgressInterval {
			printed, last = time.Now(), line
			fmt.Fprintln(to, line)
		}
	}, silence.Stop
}

// printOutcome prints the one-line result of a command, or its JSON.
func (g *adminCall) printOutcome(view any, format string, args ...any) error {
	if g.flags.json {
		return printJSON(view)
	}
	fmt.Fprintf(stdout, format+"\n", args...)
	return nil
}

// noteLearner says how to give a server back the vote that its drain may have taken.
func (g *adminCall) noteLearner(id raft.ServerID) {
	ctx, cancel := context.WithTimeout(g.ctx, probeTimeout)
	defer cancel()
	at, err := g.client.Members(ctx)
	if err != nil {
		fmt.Fprintf(stderr, "warning: cannot check whether server %d still votes: %v\n", id, err)
	} else if m, _ := at.Membership.Member(id); !at.Membership.IsVoter(id, m.Store) {
		fmt.Fprintf(stderr, "note: server %d does not vote; to make it a voter, run `oarlock member promote %s %d`\n", id, shell.Word(g.conf.Path()), id)
	}
}

func newMemberDrain() *cobra.Command {
	var cancel bool
	c := newMovingCommand("drain [CONFIG] ID", "Move all shards away from a server", func(g *adminCall, words []string) error {
		id, err := parseServerID(words[0])
		if err != nil {
			return err
		}
		view := map[string]any{"server": id, "drained": !cancel}
		if cancel {
			if err := g.client.CancelDrain(g.ctx, id); err != nil {
				return err
			}
			g.noteLearner(id)
			return g.printOutcome(view, "server %d takes shards again", id)
		}
		report, stop := printMoveProgress(stderr)
		defer stop()
		if err := g.client.Drain(g.ctx, id, client.DrainOptions{Progress: report}); err != nil {
			return err
		}
		if note := g.cluster.ZoneNote(g.cluster.Observe(0, probeTimeout, true)); note != "" {
			fmt.Fprintln(stderr, "note:", note)
		}
		return g.printOutcome(view, "server %d has no shards; remove it with `oarlock member remove %s %d`", id, shell.Word(g.conf.Path()), id)
	})
	c.Long = "Moves all shards away from a server, so that it can be removed. The server may be dead. If it is a voter, a\n" +
		"learner takes its place; without one, it is demoted if three voters remain.\n\n" +
		"The command refuses if too few servers would remain. If it is interrupted, the shards keep moving: repeat\n" +
		"it to finish the drain."
	c.Flags().BoolVar(&cancel, "cancel", false, "let the server take shards again")
	return c
}

func newBalance() *cobra.Command {
	var dryRun, pause, resume bool
	c := newMovingCommand("balance [CONFIG]", "Wait until the shards are balanced, or pause balancing", func(g *adminCall, _ []string) error {
		switch {
		case dryRun && (pause || resume) || pause && resume:
			return withCode(exitUsage, errors.New("use only one of --dry-run, --pause and --resume"))
		case dryRun:
			return g.printBalancePlan()
		case pause || resume:
			if err := g.client.PauseBalancing(g.ctx, pause); err != nil {
				return err
			}
			return g.printOutcome(map[string]any{"paused": pause}, "balancing is %s", map[bool]string{true: "paused", false: "resumed"}[pause])
		}
		report, stop := printMoveProgress(stderr)
		defer stop()
		if err := g.client.Balance(g.ctx, client.BalanceOptions{Progress: report}); err != nil {
			return err
		}
		return g.printOutcome(map[string]any{"balanced": true}, "nothing is left to move")
	})
	c.Long = "The cluster spreads the replicas and the leaders of its shards over the servers by itself. This command waits\n" +
		"until nothing is left to move. A server that is down keeps its replicas until it is drained.\n\n" +
		"While balancing is paused, drains, replacements and moves that have begun continue."
	c.Flags().BoolVar(&dryRun, "dry-run", false, "show all moves that are left, and do not wait")
	c.Flags().BoolVar(&pause, "pause", false, "stop moving shards for balance")
	c.Flags().BoolVar(&resume, "resume", false, "end a pause")
	return c
}

// moveView is one shard's part of the output of `balance --dry-run`. Scripts rely on the names.
type moveView struct {
	Set        string          `json:"set"`
	Shard      int             `json:"shard"`
	Group      raft.GroupID    `json:"group"`
	From       []raft.ServerID `json:"from"`
	To         []raft.ServerID `json:"to"`
	FromLeader raft.ServerID   `json:"from_leader"`
	ToLeader   raft.ServerID   `json:"to_leader"`
}

func (g *adminCall) printBalancePlan() error {
	moves, paused, err := g.client.PlanBalance(g.ctx)
	if err != nil {
		return err
	}
	views, replicas, leaders := []moveView{}, 0, 0
	for _, m := range moves {
		views = append(views, moveView{m.From.Set, m.From.Shard, m.From.Group, m.From.Servers, m.To.Servers, m.From.PreferredLeader, m.To.PreferredLeader})
		replicas += len(slices.DeleteFunc(slices.Clone(m.To.Servers), func(id raft.ServerID) bool { return slices.Contains(m.From.Servers, id) }))
		if m.From.PreferredLeader != m.To.PreferredLeader {
			leaders++
		}
	}
	if g.flags.json {
		return printJSON(map[string]any{"paused": paused, "moves": views})
	}
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	for i, v := range views {
		if i == 0 {
			fmt.Fprintln(w, "SHARD\tSERVERS\tTO SERVERS\tLEADER\tTO LEADER")
		}
		fmt.Fprintf(w, "%s/%d\t%s\t%s\t%d\t%d\n", v.Set, v.Shard, commaList(v.From), commaList(v.To), v.FromLeader, v.ToLeader)
	}
	fmt.Fprintf(w, "replicas to move: %d; leaders to move: %d\n", replicas, leaders)
	if paused {
		fmt.Fprintf(w, "balancing is paused until `oarlock balance %s --resume`\n", shell.Word(g.conf.Path()))
	}
	return w.Flush()
}
