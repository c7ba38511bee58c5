package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/raft"
)

// feedCommand is the hidden subcommand that runs one cluster of the feed benchmark.
const feedCommand = "feed-cluster"

// feedBenchmark measures whether a reader of the feed keeps up with writers at full speed, and how much it slows them down.
func feedBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	rounds := f.Int("rounds", 4, "number of rounds for each reader, each with two new clusters")
	seconds := f.Float64("seconds", 3, "time for which each cluster runs in a round, in seconds")
	return func(e *environment) (report, error) {
		if *rounds < 2 || *seconds <= 0 {
			return report{}, fmt.Errorf("-seconds (%g) must be positive, and -rounds (%d) at least 2", *seconds, *rounds)
		}
		var rows [][]string
		for _, reader := range []struct{ mode, name string }{{"local", "in the leader's process"}, {"remote", "a client of a follower"}} {
			row, err := measureFeed(e, reader.mode, *rounds, time.Duration(*seconds*float64(time.Second)))
			if err != nil {
				return report{}, err
			}
			rows = append(rows, append([]string{reader.name}, row...))
		}
		columns := []string{"reader", "items/s", "writes/s", "without a reader", "ratio", "standard error", "most items behind"}
		return report{text: textTable(columns, rows, 1), markdown: markdownTable(columns, rows, 1)}, nil
	}
}

func measureFeed(e *environment, mode string, rounds int, during time.Duration) ([]string, error) {
	var itemRates, onRates, offRates, ratios []float64
	var behind int64
	for round := range rounds {
		on, off := &turnProcess{command: feedCommand, args: []string{mode}}, &turnProcess{command: feedCommand, args: []string{"none"}}
		pair := []*turnProcess{on, off}
		done := func() bool {
			behind = max(behind, on.counts.Writes-on.counts.Hashes)
			return on.ran >= during
		}
		if err := runInTurns(e.dir, done, pair[round%2], pair[1-round%2]); err != nil {
			return nil, err
		}
		itemRates = append(itemRates, float64(on.counts.Hashes-on.warm.Hashes)/on.ran.Seconds())
		onRates, offRates, ratios = append(onRates, on.rate()), append(offRates, off.rate()), append(ratios, on.rate()/off.rate())
		e.logf("  %s, round %d/%d  with %s/s, without %s/s\n", mode, round+1, rounds, formatCount(on.rate()), formatCount(off.rate()))
	}
	ratio, standardError := meanAndError(ratios)
	return []string{
		formatCount(median(itemRates)), formatCount(median(onRates)), formatCount(median(offRates)),
		fmt.Sprintf("%.3f", ratio), fmt.Sprintf("%.3f", standardError), formatCount(float64(behind)),
	}, nil
}

// runFeedCluster runs three servers, their clients and a feed reader, in time slices that the parent process controls. It
// reports the number of feed items in the Hashes counter.
func runFeedCluster(args []string) error {
	if len(args) != 2 {
		return fmt.Errorf("usage: %s DIRECTORY none|local|remote", feedCommand)
	}
	s, leader, err := openTableCluster(args[0], tableRowBytes, false)
	if err != nil {
		return err
	}
	reader, err := openBenchFeed(s, args[1])
	if err != nil {
		return err
	}
	items, ended := &leader.hashes, make(chan error, 2) // reuse the hash counter: state checks are off
	go func() { ended <- serveTurns(s, items, nil) }()
	go func() {
		for reader != nil {
			batch, err := reader.Next(context.Background())
			if items.Add(int64(len(batch))); err != nil {
				ended <- err
				return
			}
		}
	}()
	return <-ended
}

func openBenchFeed(s *oarlockSystem, mode string) (feed.Reader, error) {
	switch mode {
	case "none":
		return nil, nil
	case "local":
		return s.leader.Load().OpenFeed(raft.DefaultGroup, 1, feed.Options{}), nil
	}
	for i, follower := range s.servers {
		if follower != s.leader.Load() {
			c, err := client.New(client.Options{Servers: []string{s.config.ClientAddresses()[s.config.Members[i].ID]}, Cluster: s.config.Cluster})
			if err != nil {
				return nil, err
			}
			return c.OpenFeed(1, feed.Options{}), nil
		}
	}
	return nil, errors.New("the cluster has no follower")
}
