package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

func newSnapshot() *cobra.Command {
	var timeout time.Duration
	var group groupFlag
	var asJSON bool
	c := withConfigArg(&cobra.Command{
		Use: "snapshot [CONFIG] [ID...]", Short: "Take a snapshot now",
		Long: "Makes the servers take a snapshot of each of their groups now. This is useful before a planned restart,\n" +
			"because it shortens the log replay. If no ID is given, every server in CONFIG takes snapshots. A server\n" +
			"does nothing if its latest snapshot is already up to date. No leader is needed. A witness is skipped,\n" +
			"unless you give its ID: it then fetches a snapshot from the leader.\n\n" +
			"A server with snapshots on demand deletes the file again after ten minutes, unless it has no leader.",
	}, func(c *cobra.Command, path string, rest []string) error {
		conf, err := target{path: path, timeout: timeout}.load(c.Context())
		if err != nil {
			return err
		}
		servers, err := chosenServers(conf, rest)
		if err != nil {
			return withCode(exitUsage, err)
		}
		ctx, stop := signalContext(c.Context())
		defer stop()
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return takeSnapshots(ctx, conf, servers, group.id, len(rest) > 0, asJSON)
	})
	c.Flags().DurationVar(&timeout, "timeout", 10*time.Minute, "how long to wait until the snapshots are complete")
	c.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	group.addTo(c, groupFilterHelp)
	return c
}

// chosenServers returns the client addresses of the servers that the arguments name, or of all servers if there are none.
func chosenServers(conf *config.Config, words []string) (map[raft.ServerID]string, error) {
	addresses, chosen := conf.ClientAddresses(), make(map[raft.ServerID]string)
	for _, word := range words {
		id, err := strconv.ParseUint(word, 10, 64)
		if err != nil {
			return nil, fmt.Errorf("%q is not the id of a server", word)
		}
		m, err := conf.Member(raft.ServerID(id))
		if err != nil {
			return nil, err
		}
		chosen[m.ID] = addresses[m.ID]
	}
	if len(words) == 0 {
		for _, m := range conf.Members {
			chosen[m.ID] = addresses[m.ID]
		}
	}
	return chosen, nil
}

func takeSnapshots(ctx context.Context, conf *config.Config, servers map[raft.ServerID]string, group raft.GroupID, named, asJSON bool) error {
	c, err := newAdminClient(conf, group)
	if err != nil {
		return err
	}
	results, missed, err := admin.Of(c).SnapshotServers(ctx, servers, named)
	taken := []object{}
	for _, r := range results {
		for _, s := range r.Taken {
			taken = append(taken, object{"server": r.Server, "group": s.Group, "index": s.Index})
		}
		if !asJSON {
			printSnapshots(r.Server, r.Taken)
		}
	}
	if len(missed) > 0 {
		err = errors.Join(err, fmt.Errorf("the shards on servers %v were missed, because %s does not list those servers; pass a server's address as CONFIG", missed, conf.Path()))
	}
	return errors.Join(err, printJSONIf(asJSON, taken), c.Close())
}

func printSnapshots(id raft.ServerID, taken []admin.TakenSnapshot) {
	shards := 0
	for _, s := range taken {
		switch {
		case s.IsShard:
			shards++
		case len(taken) == 1 && s.Group == raft.DefaultGroup:
			fmt.Fprintf(stdout, "server %d: the newest snapshot includes entry %d\n", id, s.Index)
		default:
			fmt.Fprintf(stdout, "server %d, group %d: the newest snapshot includes entry %d\n", id, s.Group, s.Index)
		}
	}
	if shards > 0 {
		fmt.Fprintf(stdout, "server %d: the snapshots of %d shards are up to date\n", id, shards)
	}
}
