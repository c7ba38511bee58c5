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

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

func newSnapshot() *cobra.Command {
	var timeout time.Duration
	c := onConfig(&cobra.Command{
		Use: "snapshot [CONFIG] [ID...]", Short: "Take a snapshot now",
		Long: "Makes the servers take a snapshot now. This is useful before a planned restart, because it shortens the\n" +
			"log replay. If no ID is given, every server in CONFIG takes a snapshot. A server does nothing if its\n" +
			"latest snapshot is already up to date. No leader is needed.",
	}, func(c *cobra.Command, path string, rest []string) error {
		if err := checkTimes(c); err != nil {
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
		return takeSnapshots(c.Context(), conf, ids, timeout)
	})
	c.Flags().DurationVar(&timeout, "timeout", 10*time.Minute, "how long to wait until the snapshots are complete")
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

func takeSnapshots(ctx context.Context, conf *config.Config, ids []raft.ServerID, timeout time.Duration) (err error) {
	c, err := newClient(conf, client.ReadLeader)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	ctx, stop := signalContext(ctx)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	taken, failed := make([]raft.Index, len(ids)), make([]error, len(ids))
	var running sync.WaitGroup
	for i, id := range ids {
		running.Go(func() { taken[i], failed[i] = c.TakeSnapshot(ctx, conf.ClientAddresses()[id]) })
	}
	running.Wait()
	for i, id := range ids {
		if failed[i] != nil {
			failed[i] = fmt.Errorf("server %d: %w", id, failed[i])
			continue
		}
		fmt.Printf("server %d: the newest snapshot includes entry %d\n", id, taken[i])
	}
	return errors.Join(failed...)
}
