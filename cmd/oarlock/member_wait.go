package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/raft"
)

func newMemberWait() *cobra.Command {
	f := &memberFlags{}
	var allowsRejecting bool
	c := f.newAdminCommand("wait [CONFIG] [ID...]", "Wait until servers are ready after a restart", groupFilterHelp, func(g *adminCall, words []string) error {
		var ids []raft.ServerID
		for _, word := range words {
			id, err := parseServerID(word)
			if err != nil {
				return err
			}
			ids = append(ids, id)
		}
		ready, err := inspect.Readiness{
			Cluster: g.cluster, Client: g.client, Servers: ids, Timeout: f.timeout, AllowsRejecting: allowsRejecting,
			Waiting: func(reason error) { fmt.Fprintf(stderr, "waiting: %v\n", reason) },
		}.Wait(g.ctx)
		defer g.printRestoreReports(ready)
		if err != nil && len(ids) == 0 {
			return g.cluster.ExplainSilentLearners(err)
		}
		if err != nil {
			return err
		}
		return g.printReady(ready)
	})
	c.Long = "Waits until the given servers are ready (default: all members). A server is ready when it responds,\n" +
		"follows the leader, and has applied the entries that the leader had committed, in every group of which\n" +
		"it is a member. It is then safe to restart the next server.\n\n" +
		"With shards, every replica of every shard must be ready, on whichever server, so that each shard can spare\n" +
		"the next server. The command therefore also waits for shards that are moving.\n\n" +
		"Exit status 1: a server was not ready within --timeout, or there is no leader. If so, do not restart\n" +
		"another server. The error shows which server is not ready; see that server's log for the reason.\n" +
		"Voters that run but cannot reach each other are not ready, if the cluster then survives fewer failures.\n" +
		"A group whose leader rejects all commands is not ready. To roll out the cure, add --allow-rejecting.\n" +
		"The command fails at once if the state of a new program differs from that of the previous one, or if a\n" +
		"server's files were deleted.\n\n" +
		"Notes about a restore, and about a backup that was not restored, follow on standard error.\n\n" +
		"When you restart a server, stop its old process before you run this command. Otherwise the command\n" +
		"reports the old process as ready."
	c.Flags().BoolVar(&allowsRejecting, "allow-rejecting", false, "succeed even if a group rejects all commands")
	return c
}

// printRestoreReports prints what the ready servers report about backups. Without any, it asks all servers, because a
// backup under the wrong name may be why the cluster does not start.
func (g *adminCall) printRestoreReports(ready []inspect.ReadyMember) {
	if errors.Is(g.ctx.Err(), context.Canceled) {
		return
	}
	addresses := g.cluster.Config.ClientAddresses()
	if len(ready) > 0 { // Do not wait for another server, which may be down.
		maps.DeleteFunc(addresses, func(id raft.ServerID, _ string) bool {
			return !slices.ContainsFunc(ready, func(m inspect.ReadyMember) bool { return m.ID == id })
		})
	}
	answers := slices.Collect(g.cluster.AskEach(addresses, g.group, noteTimeout))
	slices.SortFunc(answers, func(a, b inspect.Answer) int { return cmp.Compare(a.ID, b.ID) })
	printRestoreReports(stderr, answers)
}

func (g *adminCall) printReady(ready []inspect.ReadyMember) error {
	if g.flags.json {
		return printJSON(ready)
	}
	for _, m := range ready {
		switch {
		case len(m.Groups) > 0:
			fmt.Fprintf(stdout, "server %d is ready: in %s\n", m.ID, describeGroups(m.Groups))
		case m.Witness:
			fmt.Fprintf(stdout, "server %d is ready: witness, entry %d received\n", m.ID, m.Applied)
		default:
			fmt.Fprintf(stdout, "server %d is ready: %s, entry %d executed\n", m.ID, m.Role, m.Applied)
		}
		for _, text := range m.Unchecked {
			fmt.Fprintf(stderr, "note for server %d: %s\n", m.ID, tableCell(text))
		}
	}
	return nil
}
