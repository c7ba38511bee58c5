package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// getFlags are the flags of kv get.
type getFlags struct {
	consistency   string
	maxAge        time.Duration
	minIndex      uint64
	fromAnyServer bool
	showIndex     bool
	json          bool
}

func newGet(f *kvFlags) *cobra.Command {
	g := &getFlags{}
	get := &cobra.Command{
		Use: "get KEY", Short: "Print the value of a key", Args: exactArgs("KEY"),
		Long: "Prints the value of KEY. --consistency sets how recent the value must be:\n\n" +
			"  linearizable  includes every write that was acknowledged before the command began\n" +
			"  lease         like linearizable, but a leader with a lease answers without asking the other servers;\n" +
			"                safe only if clock drift stays within timing.clock_drift_ppm\n" +
			"  bounded       is at most --max-age old, or includes the log entry --min-index, or both\n" +
			"  stale         is the local value of the server that answers, with no limit on its age\n\n" +
			"Each shard has its own log, so with --shards an index applies only to the keys of the same shard.",
	}
	get.Flags().StringVar(&g.consistency, "consistency", client.Linearizable.String(), "linearizable, lease, bounded or stale")
	get.Flags().DurationVar(&g.maxAge, "max-age", 0, "maximum staleness (with --consistency bounded)")
	get.Flags().Uint64Var(&g.minIndex, "min-index", 0, "minimum log index that the value must reflect (with --consistency bounded)")
	get.Flags().BoolVar(&g.fromAnyServer, "any", false, "read from any server, not only from the leader")
	get.Flags().BoolVar(&g.showIndex, "show-index", false, "also print the log index that the value reflects, for use with --min-index")
	get.Flags().BoolVar(&g.json, "json", false, "print JSON")
	get.RunE = func(cmd *cobra.Command, a []string) error {
		consistency, err := g.parseConsistency()
		if err != nil {
			return withCode(exitUsage, err)
		}
		if g.fromAnyServer {
			f.readFrom = client.ReadAny
		}
		return f.runWithTimeout(func(ctx context.Context, c *client.Client, a []string) error {
			return g.printValue(ctx, c, a[0], consistency)
		})(cmd, a)
	}
	return get
}

// parseConsistency returns the consistency that the flags request.
func (g *getFlags) parseConsistency() (client.Consistency, error) {
	c := client.Consistency{MaxAge: g.maxAge, MinIndex: raft.Index(g.minIndex)}
	switch bounded, bounds := g.consistency == client.Bounded.String(), g.maxAge != 0 || g.minIndex != 0; {
	case bounded && !bounds:
		return c, errors.New("--consistency bounded needs --max-age, --min-index or both")
	case !bounded && bounds:
		return c, errors.New("--max-age and --min-index need --consistency bounded")
	}
	for _, level := range []raft.Level{client.Linearizable, client.Stale, client.Lease, client.Bounded} {
		if level.String() == g.consistency {
			c.Level = level
			return c, c.Validate()
		}
	}
	return c, fmt.Errorf("--consistency %q: use linearizable, lease, bounded or stale", g.consistency)
}

func (g *getFlags) printValue(ctx context.Context, c *client.Client, key string, consistency client.Consistency) error {
	result, err := c.Query(ctx, kv.Get([]byte(key)), consistency)
	if err != nil {
		return err
	}
	value, found, err := kv.DecodeGet(result)
	switch {
	case err != nil:
		return err
	case !found:
		return errNoKey(key)
	case g.json:
		return printJSON(watchLine{keyspace.NewLine(keyspace.Pair{Pair: kv.Pair{Key: []byte(key), Value: value}}), true, uint64(c.Seen())})
	}
	if _, err = fmt.Fprintf(dataOut, "%s\n", value); err == nil && g.showIndex {
		_, err = fmt.Fprintf(dataOut, "%d\n", c.Seen())
	}
	return err
}
