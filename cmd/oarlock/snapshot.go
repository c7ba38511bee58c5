package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func newSnapshot() *cobra.Command {
	var timeout time.Duration
	var group groupFlag
	c := withConfigArg(&cobra.Command{
		Use: "snapshot [CONFIG] [ID...]", Short: "Take a snapshot now",
		Long: "Makes the servers take a snapshot of each of their groups now. This is useful before a planned restart,\n" +
			"because it shortens the log replay. If no ID is given, every server in CONFIG takes snapshots. A server\n" +
			"does nothing if its latest snapshot is already up to date. No leader is needed.\n\n" +
			"A server with snapshots on demand deletes the file again after ten minutes, unless it has no leader.",
	}, func(c *cobra.Command, path string, rest []string) error {
		if err := checkDurationFlags(c); err != nil {
			return err
		}
		conf, err := loadConfig(path)
		if err != nil {
			return err
		}
		ids, err := chosenServers(conf, rest)
		if err != nil {
			return withCode(exitUsage, err)
		}
		ctx, stop := signalContext(c.Context())
		defer stop()
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return takeSnapshots(ctx, conf, ids, group.id, len(rest) > 0)
	})
	c.Flags().DurationVar(&timeout, "timeout", 10*time.Minute, "how long to wait until the snapshots are complete")
	group.addTo(c, groupFilterHelp)
	return c
}

func chosenServers(conf *config.Config, words []string) (ids []raft.ServerID, err error) {
	for _, word := range words {
		id, err := strconv.ParseUint(word, 10, 64)
		if err != nil {
			return nil, fmt.Errorf("%q is not the id of a server", word)
		}
		if _, err := conf.Member(raft.ServerID(id)); err != nil {
			return nil, err
		}
		ids = append(ids, raft.ServerID(id))
	}
	if len(ids) == 0 {
		for _, m := range conf.Members {
			ids = append(ids, m.ID)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}

// takeSnapshots makes the servers take a snapshot of one group, or of all their groups if group is 0. A server that
// does not host the chosen group is skipped, unless the user has named that server.
func takeSnapshots(ctx context.Context, conf *config.Config, ids []raft.ServerID, group raft.GroupID, named bool) error {
	if _, err := newDialer(conf); err != nil { // Report missing TLS files once, and not for each server.
		return err
	}
	taken, failed := make([][]takenSnapshot, len(ids)), make([]error, len(ids))
	var running sync.WaitGroup
	for i, id := range ids {
		running.Go(func() { taken[i], failed[i] = snapshotServer(ctx, conf, conf.ClientAddresses()[id], group) })
	}
	running.Wait()
	hosted := slices.ContainsFunc(failed, func(err error) bool { return !errors.Is(err, errNotHosted) })
	for i, id := range ids {
		printSnapshots(id, taken[i])
		if errors.Is(failed[i], errNotHosted) && group != 0 && hosted && !named {
			failed[i] = nil
		}
		if failed[i] != nil {
			failed[i] = fmt.Errorf("server %d: %w", id, failed[i])
		}
	}
	if !named && group == 0 {
		failed = append(failed, checkShardServersListed(conf, slices.Concat(taken...)))
	}
	return errors.Join(failed...)
}

type takenSnapshot struct {
	group   raft.GroupID
	index   raft.Index
	isShard bool
	// clusterServers has the members of the catalog, and is nil for other groups.
	clusterServers []raft.Member
}

func printSnapshots(id raft.ServerID, taken []takenSnapshot) {
	shards := 0
	for _, s := range taken {
		switch {
		case s.isShard:
			shards++
		case len(taken) == 1 && s.group == raft.DefaultGroup:
			fmt.Fprintf(stdout, "server %d: the newest snapshot includes entry %d\n", id, s.index)
		default:
			fmt.Fprintf(stdout, "server %d, group %d: the newest snapshot includes entry %d\n", id, s.group, s.index)
		}
	}
	if shards > 0 {
		fmt.Fprintf(stdout, "server %d: the snapshots of %d shards are up to date\n", id, shards)
	}
}

// checkShardServersListed fails if the configuration file omits a server of the cluster. Shards that run only on omitted
// servers get no snapshot.
func checkShardServersListed(conf *config.Config, taken []takenSnapshot) error {
	var missed []raft.ServerID
	for _, s := range taken {
		for _, m := range s.clusterServers {
			if _, err := conf.Member(m.ID); err != nil && !slices.Contains(missed, m.ID) {
				missed = append(missed, m.ID)
			}
		}
	}
	if len(missed) == 0 {
		return nil
	}
	return fmt.Errorf("the shards on servers %v were missed, because %s does not list those servers; add them", missed, conf.Path())
}

var errNotHosted = errors.New("no snapshot was taken, because the server does not host the group")

// snapshotServer makes one server take its snapshots. It takes them one at a time, so that they do not compete for the
// disk, and continues after a failure.
func snapshotServer(ctx context.Context, conf *config.Config, address string, group raft.GroupID) (taken []takenSnapshot, err error) {
	c, err := newAdminClient(conf, group)
	if err != nil {
		return nil, err
	}
	status, err := c.ServerStatus(ctx, address)
	if err = errors.Join(err, c.Close()); err != nil {
		return nil, fmt.Errorf("%s: %w", address, err)
	}
	switch {
	case len(status.UnopenedGroups) > 0:
		err = fmt.Errorf("no snapshot was taken of groups %v, because the application has not opened them", status.UnopenedGroups)
	case len(status.Groups) == 0:
		return nil, errNotHosted
	}
	first, _ := inspect.FindGroup(status, raft.DefaultGroup)
	for _, g := range status.Groups {
		one := takenSnapshot{group: g.Group, isShard: first.Upgrade.Catalog && g.Group > wire.CatalogGroup}
		if first.Upgrade.Catalog && g.Group == wire.CatalogGroup {
			one.clusterServers = g.Membership.Membership.Members()
		}
		index, failure := snapshotGroup(ctx, conf, address, g.Group)
		switch one.index = index; {
		case failure == nil:
			taken = append(taken, one)
		case len(status.Groups) > 1:
			failure = fmt.Errorf("group %d: %w", g.Group, failure)
		}
		err = errors.Join(err, failure)
	}
	return taken, err
}

func snapshotGroup(ctx context.Context, conf *config.Config, address string, group raft.GroupID) (raft.Index, error) {
	c, err := newAdminClient(conf, group)
	if err != nil {
		return 0, err
	}
	index, err := c.TakeSnapshot(ctx, address)
	return index, errors.Join(err, c.Close())
}
