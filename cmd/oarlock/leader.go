package main

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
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
			"automatically.",
		Args: subcommand, RunE: showHelp,
	}
	show, transfer, down := &memberFlags{}, &memberFlags{}, &memberFlags{}
	c.AddCommand(
		show.groupCommand("show [CONFIG]", "Show the leader", groupShown, func(g *groupCall, _ []string) error {
			if err := g.printLeader("", min(g.waits(), g.f.timeout)); err != nil {
				return err
			}
			g.mentionOtherGroups()
			return nil
		}),
		transfer.groupCommand("transfer [CONFIG] [ID]", "Transfer leadership to server ID, or to the most suitable other voter", groupRequired, func(g *groupCall, words []string) error {
			var to raft.ServerID
			if len(words) > 0 {
				id, err := parseServer(words[0])
				if err != nil {
					return err
				}
				to = id
			}
			return g.move(func() error { return g.client.TransferLeadership(g.ctx, to) })
		}),
		down.groupCommand("step-down [CONFIG]", "Make the leader step down, even if no other server can take over", groupRequired, func(g *groupCall, _ []string) error {
			return g.move(func() error { return g.client.StepDown(g.ctx) })
		}),
	)
	return c
}

// changeLeader sends a request that moves leadership, and then prints the new leader.
func (g *groupCall) move(order func() error) error {
	if err := g.await(); err != nil {
		return err
	}
	err := order()
	if errors.Is(err, client.ErrUnknown) {
		return fmt.Errorf("%w; leadership may have been transferred: see `oarlock leader show %s`", err, g.target())
	}
	if err != nil {
		return err
	}
	return g.printLeader("now ", g.f.timeout)
}

func (g *groupCall) printLeader(since string, patience time.Duration) error {
	at, _, err := g.askLeader(patience, time.Time{})
	if err != nil {
		return err
	}
	id := at.status.Server
	l := leaderView{Leader: id, Term: at.group.Term, Address: cmp.Or(g.conf.ClientAddresses()[id], at.group.LeaderAddress)}
	if g.f.json {
		return printJSON(l)
	}
	fmt.Printf("%sserver %d is leader in term %d, at %s\n", since, l.Leader, l.Term, l.Address)
	return nil
}
