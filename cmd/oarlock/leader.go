package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// leaderView is the output of `leader show`.
type leaderView struct {
	Leader  raft.ServerID `json:"leader"`
	Term    raft.Term     `json:"term"`
	Address string        `json:"address"`
}

func newLeader() *cobra.Command {
	c := &cobra.Command{
		Use: "leader", Short: "Show the leader, or transfer leadership",
		Long: "If the leader fails, the other servers elect a new one. Transfer leadership before you stop the leader,\n" +
			"so that clients do not have to wait for an election. A server that receives SIGTERM transfers leadership\n" +
			"automatically.\n\n" +
			"With several groups, `transfer ID` covers every group in which that server is a voter. Without ID, the\n" +
			"leader of group 1, or the server that --from names, gives up every group that it leads.\n\n" +
			"Shards are left out, because they return to their preferred leaders. `transfer ID --group SET/NUMBER` makes\n" +
			"a server the preferred leader of one shard.",
		Args: rejectUnknownSubcommand, RunE: showHelp,
	}
	show, transfer, down := &memberFlags{}, &memberFlags{}, &memberFlags{}
	c.AddCommand(
		show.newAdminCommand("show [CONFIG]", "Show the leader", groupShownHelp, func(g *adminCall, _ []string) error {
			if err := g.printLeader("", min(g.electionTime(), g.flags.timeout)); err != nil {
				return err
			}
			g.mentionOtherGroups()
			return nil
		}),
		transfer.newAdminCommand("transfer [CONFIG] [ID]", "Transfer leadership to server ID, or to the most suitable other voter", groupFilterHelp, func(g *adminCall, words []string) error {
			var to raft.ServerID
			if len(words) > 0 {
				id, err := parseServerID(words[0])
				if err != nil {
					return err
				}
				to = id
			}
			return g.changeLeader(to, false)
		}),
		down.newAdminCommand("step-down [CONFIG]", "Make the leader step down, even if no other server can take over", groupFilterHelp, func(g *adminCall, _ []string) error {
			return g.changeLeader(0, true)
		}),
	)
	for _, sub := range c.Commands() {
		if f := map[string]*memberFlags{"transfer": transfer, "step-down": down}[sub.Name()]; f != nil {
			sub.Flags().Uint64Var(&f.leader, "from", 0, "move only the groups that server `ID` leads")
		}
	}
	return c
}

// changeLeader moves leadership in every group that the request concerns, and prints the result.
func (g *adminCall) changeLeader(to raft.ServerID, stepDown bool) error {
	several, err := g.prepareChange()
	if err != nil {
		return err
	}
	t := admin.Transfer{From: raft.ServerID(g.flags.leader), To: to, StepDown: stepDown}
	o, own := admin.AllGroupsOptions(g.allGroupsOptions()), []raft.GroupID{g.group}
	switch {
	case t.From != 0:
	case !several:
		t.Groups, o.RetryTime = own, -1 // Report a refusal at once, because it leaves nothing half done.
	case to == 0:
		at, _, err := g.cluster.AskLeader(g.ctx, g.group, g.flags.timeout, time.Time{})
		if err != nil {
			return err
		}
		t.From = at.Status.Server
	}
	groups, err := admin.Of(g.client).MoveLeaders(g.ctx, t, o)
	if errors.Is(err, client.ErrUnknown) && t.Groups != nil {
		return fmt.Errorf("%w; leadership may have been transferred: see `oarlock leader show %s`", err, g.targetArgs())
	}
	if err != nil {
		return err
	}
	if g.sharded && g.flags.group.id == 0 {
		fmt.Fprintln(stderr, "the leaders of shards were not moved: a server gives them up when it stops or is drained")
	}
	switch {
	case (!several || g.sharded) && g.flags.leader == 0 && slices.Equal(groups, own):
		return g.printLeader("now ", g.flags.timeout)
	case to != 0:
		return g.printGroups(fmt.Sprintf("transferred leadership to server %d in", to), groups)
	}
	return g.printGroups(fmt.Sprintf("server %d gave up leadership in", t.From), groups)
}

func (g *adminCall) printLeader(prefix string, waitMax time.Duration) error {
	at, _, err := g.cluster.AskLeader(g.ctx, g.group, waitMax, time.Time{})
	if err != nil {
		return err
	}
	id := at.Status.Server
	l := leaderView{Leader: id, Term: at.Group.Term, Address: cmp.Or(g.conf.ClientAddresses()[id], at.Group.LeaderAddress)}
	if g.flags.json {
		return printJSON(l)
	}
	fmt.Fprintf(stdout, "%sserver %d is leader in term %d, at %s\n", prefix, l.Leader, l.Term, l.Address)
	return nil
}
