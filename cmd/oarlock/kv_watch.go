package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// watchFlags are the flags of kv watch.
type watchFlags struct {
	*kvFlags
	count         uint
	json          bool
	fromAnyServer bool
}

// watchLine is one line of kv watch --json.
type watchLine struct {
	keyspace.Line
	Exists bool   `json:"exists"`
	Index  uint64 `json:"index"`
}

func newWatch(f *kvFlags) *cobra.Command {
	w := &watchFlags{kvFlags: f}
	c := &cobra.Command{
		Use: "watch KEY", Short: "Print the value of a key, and again whenever it changes", Args: exactArgs("KEY"),
		Long: "Prints the value of KEY, and then each new value, until it is interrupted. If the key does not exist, a\n" +
			"note goes to standard error instead. The command continues when servers fail, and never goes back to an\n" +
			"older value. Of several changes in quick succession, it may print only the last.\n\n" +
			"With --json, each line is an object with \"key\", \"exists\", \"index\" and, if the key exists, \"value\". Keys\n" +
			"and values that are not UTF-8 are base64-encoded in \"key_base64\" and \"value_base64\".\n\n" +
			"--timeout applies only to the first value. If no server answers later, a warning goes to standard error.",
	}
	c.Flags().UintVar(&w.count, "count", 0, "exit after this many changes (0: never)")
	c.Flags().BoolVar(&w.json, "json", false, "print one JSON object for each value")
	c.Flags().BoolVar(&w.fromAnyServer, "any", false, "wait on any server, not only on the leader")
	c.RunE = func(cmd *cobra.Command, a []string) error {
		if w.fromAnyServer {
			f.readFrom = client.ReadAny
		}
		return f.runWithClient(w.watch)(cmd, a)
	}
	return c
}

func (w *watchFlags) watch(ctx context.Context, c *client.Client, a []string) error {
	ctx, stop := untilOutputCloses(ctx)
	defer stop()
	key := []byte(a[0])
	if len(key) > kv.KeyBytesMax {
		return withCode(exitUsage, fmt.Errorf("this key can never exist: it has %d bytes, and the limit is %d", len(key), kv.KeyBytesMax))
	}
	first, cancel := context.WithTimeout(ctx, w.timeout)
	defer cancel()
	value, err := keyspace.QueryValue(first, c, kv.Get(key))
	var probing sync.WaitGroup
	defer probing.Wait()
	probeCtx, stopProbing := context.WithCancel(ctx)
	defer stopProbing()
	probing.Go(func() { reportOutages(probeCtx, c) })
	for changes := uint(0); err == nil; changes++ {
		if err = w.print(key, value, uint64(c.Seen())); err != nil || w.count > 0 && changes == w.count {
			return withCode(exitFailed, err)
		}
		if value, err = keyspace.QueryValue(ctx, c, kv.GetChanged(key, value)); err != nil && ctx.Err() != nil {
			if w.count > 0 {
				return fmt.Errorf("stopped after %d of %d changes: %w", changes, w.count, context.Cause(ctx))
			}
			return nil // an interrupt is the normal end
		}
	}
	return err
}

// outageProbe is the pause between two requests of reportOutages, and the timeout of each.
const outageProbe = 3 * time.Second

// reportOutages prints when the servers stop and resume answering, until ctx is done. A waiting query does not show that.
func reportOutages(ctx context.Context, c *client.Client) {
	for wasDown := false; clock.Sleep(ctx, outageProbe); {
		limited, cancel := context.WithTimeout(ctx, outageProbe)
		_, err := c.Status(limited)
		cancel()
		down := errors.Is(err, context.DeadlineExceeded) // Any other error is an answer.
		switch {
		case ctx.Err() != nil || down == wasDown:
		case down:
			fmt.Fprintf(stderr, "warning: no server answers, so the value may be out of date; still trying: %v\n", err)
		default:
			fmt.Fprintln(stderr, "a server answers again")
		}
		wasDown = down
	}
}

func (w *watchFlags) print(key, value []byte, index uint64) (err error) {
	switch {
	case w.json:
		line := watchLine{Line: keyspace.NewLine(keyspace.Pair{Pair: kv.Pair{Key: key, Value: value}}), Exists: value != nil, Index: index}
		if value == nil {
			line.Value = nil
		}
		lines := json.NewEncoder(dataOut)
		lines.SetEscapeHTML(false)
		err = lines.Encode(line)
	case value == nil:
		_, err = fmt.Fprintf(stderr, "there is no key %q\n", key)
	default:
		_, err = fmt.Fprintf(dataOut, "%s\n", value)
	}
	return err
}
