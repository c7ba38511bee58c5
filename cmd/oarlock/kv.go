package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// kvFlags are the flags of every kv command.
type kvFlags struct {
	shards   string
	timeout  time.Duration
	ttl      time.Duration
	readFrom client.ReadFrom

	anyApplication bool
}

func newKV() *cobra.Command {
	f := &kvFlags{}
	c := &cobra.Command{
		Use:   "kv",
		Short: "Read and write the cluster's key-value store",
		Long: "Reads and writes the key-value store that `oarlock node` serves. Reads are linearizable by default. A\n" +
			"write is executed at most once, even if servers fail during the request.\n\n" +
			"With --shards, the keys are in a shard set that `oarlock shards create` has created. Each set has its own\n" +
			"keys, separate from those without --shards. Commands on one key have the same guarantees; scan, export and\n" +
			"import are not atomic.\n\n" +
			"Write -- before a key or value that begins with a dash and is not a number: oarlock kv put -- k -v\n\n" +
			"Exit status 1: there is no such key (get, delete), or the comparison failed (cas).\n" +
			"Exit status 2: the arguments are wrong, there is no such set, or the cluster runs another application.\n" +
			"Exit status 5: there was no result within --timeout, or the request was refused. This status does not\n" +
			"mean that the key is missing, and a write may have been executed despite the error.",
		Args: rejectUnknownSubcommand, RunE: showHelp,
	}
	c.SetFlagErrorFunc(explainDash)
	c.PersistentFlags().StringVar(&f.shards, "shards", "", shardsFlagHelp)
	c.PersistentFlags().DurationVar(&f.timeout, "timeout", 10*time.Second, "how long to keep retrying each request")
	c.PersistentFlags().BoolVar(&f.anyApplication, "any-application", false, "continue even if the cluster runs another application")
	put := &cobra.Command{Use: "put KEY VALUE", Short: "Set the value of a key", Args: exactArgs("KEY", "VALUE")}
	put.Flags().DurationVar(&f.ttl, "ttl", 0, "remove the key after this long (0: never); the timer pauses while there is no leader")
	put.RunE = f.runWithTimeout(func(ctx context.Context, c *client.Client, a []string) error {
		result, err := c.Propose(ctx, kv.PutExpiring([]byte(a[0]), []byte(a[1]), int64(f.ttl)))
		if err != nil {
			return err
		}
		_, err = kv.DecodePut(result)
		return err
	})
	app := &cobra.Command{Use: "append KEY VALUE", Short: "Append to a value and print the new length", Args: exactArgs("KEY", "VALUE")}
	app.RunE = f.runWithTimeout(func(ctx context.Context, c *client.Client, a []string) error {
		result, err := c.Propose(ctx, kv.Append([]byte(a[0]), []byte(a[1])))
		if err != nil {
			return err
		}
		length, err := kv.DecodeAppend(result)
		if err == nil {
			_, err = fmt.Fprintln(dataOut, length)
		}
		return err
	})
	c.AddCommand(newGet(f), newWatch(f), put, app, newDelete(f), newCompareAndSet(f), newScan(f), newExport(f), newImport(f))
	return c
}

func newDelete(f *kvFlags) *cobra.Command {
	c := &cobra.Command{Use: "delete KEY", Short: "Remove a key; fails if it does not exist", Args: exactArgs("KEY")}
	dryRun := c.Flags().Bool("dry-run", false, "print the value that would be deleted, but change nothing")
	c.RunE = f.runWithTimeout(func(ctx context.Context, c *client.Client, a []string) error {
		if *dryRun {
			err := new(getFlags).printValue(ctx, c, a[0], client.Consistency{})
			if err == nil {
				fmt.Fprintln(stderr, dryRunOutcome)
			}
			return err
		}
		result, err := c.Propose(ctx, kv.Delete([]byte(a[0])))
		if err != nil {
			return err
		}
		existed, err := kv.DecodeDelete(result)
		if err == nil && !existed {
			err = errNoKey(a[0])
		}
		return err
	})
	return c
}

func newCompareAndSet(f *kvFlags) *cobra.Command {
	var absent bool
	c := &cobra.Command{
		Use: "cas KEY EXPECTED VALUE", Short: "Set the value of a key if its current value is EXPECTED",
		Long: "Sets KEY to VALUE if its current value is EXPECTED. With --absent, leave out EXPECTED: the command sets KEY only if\n" +
			"it does not exist.",
	}
	c.Args = func(cmd *cobra.Command, given []string) error {
		if absent {
			return exactArgs("KEY", "VALUE")(cmd, given)
		}
		return exactArgs("KEY", "EXPECTED", "VALUE")(cmd, given)
	}
	c.Flags().BoolVar(&absent, "absent", false, "set the key only if it does not exist: cas --absent KEY VALUE")
	c.RunE = f.runWithTimeout(func(ctx context.Context, c *client.Client, a []string) error {
		var expected []byte // nil means that the key must not exist
		if !absent {
			expected = []byte(a[1])
		}
		result, err := c.Propose(ctx, kv.CompareAndSet([]byte(a[0]), expected, []byte(a[len(a)-1])))
		if err != nil {
			return err
		}
		set, err := kv.DecodeCompareAndSet(result)
		switch {
		case err != nil || set:
		case absent:
			err = withCode(exitFailed, errors.New("nothing was written: the key already exists"))
		default:
			err = withCode(exitFailed, errors.New("nothing was written: the key does not have the expected value"))
		}
		return err
	})
	return c
}

// errNoKey returns the error for a key that does not exist. Unlike other errors, it is a definite answer of the
// cluster.
func errNoKey(key string) error { return withCode(exitFailed, fmt.Errorf("there is no key %q", key)) }

// runWithTimeout is like runWithClient, and limits the whole call to --timeout.
func (f *kvFlags) runWithTimeout(call func(context.Context, *client.Client, []string) error) func(*cobra.Command, []string) error {
	return f.runWithClient(func(ctx context.Context, c *client.Client, a []string) error {
		ctx, cancel := context.WithTimeout(ctx, f.timeout)
		defer cancel()
		return call(ctx, c, a)
	})
}

// runWithClient returns a command function that runs call with the client of the shard that owns the key, which is the
// command's first argument.
func (f *kvFlags) runWithClient(call func(context.Context, *client.Client, []string) error) func(*cobra.Command, []string) error {
	return f.runWithKeyspace(func(ctx context.Context, k keyspace.Space, a []string) error {
		return withClientOf(k, a[0], func(c *client.Client) error { return call(ctx, c, a) })
	})
}

// runWithKeyspace returns a command function that connects and runs call. call must apply --timeout to each of its
// requests. An error that has no exit status of its own gets exitNoResult.
func (f *kvFlags) runWithKeyspace(call func(context.Context, keyspace.Space, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, a []string) (err error) {
		if err := refuseTwoDefaults(cmd, configFlag(cmd)); err != nil {
			return err
		}
		conf, err := target{path: configFlag(cmd), timeout: f.timeout, redirects: true, exit: exitNoResult}.load(cmd.Context())
		if err != nil {
			return err
		}
		c, err := newClient(conf, f.readFrom)
		if err != nil {
			return err
		}
		defer func() {
			err = errors.Join(err, c.Close())
			if coded := (*exitError)(nil); !errors.As(err, &coded) {
				err = withCode(exitNoResult, err)
			}
		}()
		ctx, stop := signalContext(cmd.Context())
		defer stop()
		preferCommonestHistory(conf, c, f.timeout)
		if !f.anyApplication {
			if err := refuseOtherApplication(ctx, conf, c, f.timeout); err != nil {
				return err
			}
		}
		k, err := f.openKeyspace(ctx, c)
		if err != nil {
			return err
		}
		return call(ctx, k, a)
	}
}

func newClient(conf *config.Config, from client.ReadFrom) (*client.Client, error) {
	return newClientWith(conf, nil, client.Options{Addresses: conf.ClientAddresses(), ReadFrom: from})
}

// newClientWith completes the options with the cluster's id and the TLS files of the command line. pool may be nil.
func newClientWith(conf *config.Config, pool *remote.Pool, o client.Options) (c *client.Client, err error) {
	if o.Dial, err = newDialer(conf); err != nil {
		return nil, err
	}
	o.Cluster, o.Dial = conf.Cluster, pool.Over(o.Dial)
	c, err = client.New(o)
	return c, withCode(exitUsage, err)
}
