package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/demo"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/secret"
)

func newDemo() *cobra.Command {
	var o demo.Options
	c := &cobra.Command{
		Use:   "demo",
		Short: "Kill leaders of a three-server cluster under load, and check that nothing is lost",
		Long: "Starts three `oarlock node` processes on this machine and writes unique keys to them. During the writes,\n" +
			"the demo kills the leader three times and a follower once with SIGKILL, restarting the server each time.\n" +
			"Then it reads back every acknowledged key and compares the states of all servers.\n\n" +
			"Exit status 4: an acknowledged write was lost, or the servers ended up with different data.",
		Args: exactArgs(),
		RunE: runDemo(&o, demo.Failover),
	}
	c.PersistentFlags().IntVar(&o.Keys, "keys", 12_000, "write at least this many keys")
	c.PersistentFlags().IntVar(&o.Writers, "writers", 16, "number of concurrent writers")
	c.PersistentFlags().StringVar(&o.Dir, "dir", "", "directory for the servers' data (default: a new temporary one)")
	c.PersistentFlags().BoolVar(&o.Keep, "keep", false, "keep the data and the servers' logs")
	c.AddCommand(newDemoGrow(&o), newDemoRestart(&o), newDemoRecover(&o), newDemoShards(&o))
	return c
}

func newDemoGrow(o *demo.Options) *cobra.Command {
	return addStrictFlag(o, &cobra.Command{
		Use:   "grow",
		Short: "Grow a cluster from one server to five and shrink it again, under load",
		Long: "Starts a single-server cluster and writes unique keys to it. During the writes, the demo adds four\n" +
			"servers with `oarlock join` and `oarlock member add`, and then removes the first server and three of the\n" +
			"new ones. It checks that no call fails and that the remaining server has every acknowledged write, and\n" +
			"prints how long writes paused.",
		Args: exactArgs(),
		RunE: runDemo(o, demo.Grow),
	})
}

func newDemoRestart(o *demo.Options) *cobra.Command {
	return addStrictFlag(o, &cobra.Command{
		Use:   "restart",
		Short: "Restart all servers of a cluster one by one, under load",
		Long: "Starts three `oarlock node` processes, and restarts each with SIGTERM while clients write. A leader transfers\n" +
			"leadership before it exits. The demo checks that no call fails, and prints how long writes paused.",
		Args: exactArgs(),
		RunE: runDemo(o, demo.Restart),
	})
}

func newDemoRecover(o *demo.Options) *cobra.Command {
	return &cobra.Command{
		Use:   "recover",
		Short: "Lose two of a demo cluster's three servers, then recover all data",
		Long: "Starts three `oarlock node` processes and takes a backup while clients write. Then it kills all servers\n" +
			"and deletes the data of two of them. It creates one new cluster from the third server's data and another\n" +
			"from the backup, and checks that no acknowledged write is missing. Finally it simulates an accidental\n" +
			"deletion of keys, and restores the state from before the deletion.\n\n" +
			"Exit status 4: an acknowledged write was lost.",
		Args: exactArgs(),
		RunE: runDemo(o, demo.Recover),
	}
}

func newDemoShards(o *demo.Options) *cobra.Command {
	c := &cobra.Command{
		Use:   "shards",
		Short: "Spread 256 shards over servers that join, fail and leave, under load",
		Long: "Starts three servers, creates a shard set and writes unique keys to it. During the writes, two servers\n" +
			"join, one is killed and gets a new disk, and one is drained and removed. After each step, the demo checks\n" +
			"that every server has within 10% of an even share of the replicas and leaders, or is one leader off.\n" +
			"At the end, it reads back every key and compares the replicas of every shard.\n\n" +
			"Exit status 4: a write was lost or executed twice.",
		Args: exactArgs(),
	}
	c.Flags().IntVar(&o.Shards, "count", 256, "number of shards")
	c.RunE = func(cmd *cobra.Command, a []string) error {
		if o.Shards < 1 {
			return withCode(exitUsage, fmt.Errorf("--count (%d) must be positive", o.Shards))
		}
		return runDemo(o, demo.Shards)(cmd, a)
	}
	return c
}

// addStrictFlag adds --strict, which turns a long pause in writes into an error. By default, the exit status does not
// depend on timing, so that tests also pass on slow machines.
func addStrictFlag(o *demo.Options, c *cobra.Command) *cobra.Command {
	c.Flags().BoolVar(&o.Strict, "strict", false, "fail if writes pause for over two election timeouts (ignores stalls of this machine)")
	return c
}

// runDemo returns a command function that runs the given demo.
func runDemo(o *demo.Options, run func(context.Context, demo.Options) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, _ []string) error {
		if o.Keys < 1 || o.Writers < 1 {
			return withCode(exitUsage, fmt.Errorf("--keys (%d) and --writers (%d) must be positive", o.Keys, o.Writers))
		}
		// The user's secret or token is for another cluster.
		if err := errors.Join(os.Unsetenv(secret.Variable), os.Unsetenv(secret.FileVariable)); err != nil {
			return err
		}
		o.Output = os.Stdout
		o.Format = func(c *config.Config) error {
			return formatMembers(c, c.Members, "choose another directory with --dir")
		}
		ctx, stop := signalContext(c.Context())
		defer stop()
		err := run(ctx, *o)
		if errors.As(err, new(demo.LossError)) {
			return withCode(exitLost, err)
		}
		return err
	}
}
