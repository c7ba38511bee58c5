package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// measurement holds the state of a demo in which every call must succeed, and in which write pauses are measured.
type measurement struct {
	pauses      *pauseTracker
	pauseTarget time.Duration // the longest acceptable pause: twice the maximum election timeout
	clients     []*client.Client
	stopStalls  func() error // stops measuring the machine's own stalls
}

// startMeasurement starts the load with the given number of clients. Each client keeps one session for the whole demo.
func (d *demo) startMeasurement(ctx context.Context, clients int) (err error) {
	c := d.cluster.conf
	d.pauses, d.pauseTarget = new(pauseTracker), 2*c.Timing.ElectionTimeoutMax
	d.pauses.beginStep("before the first change")
	if d.stopStalls, err = d.pauses.measureStalls(d.dir); err != nil {
		return err
	}
	addresses := make([]string, demoPorts)
	for k := range addresses {
		addresses[k] = d.cluster.address(raft.ServerID(k + 1))
	}
	for range clients {
		one, err := client.New(client.Options{Servers: addresses, Cluster: c.Cluster, BackoffMax: 100 * time.Millisecond})
		if err != nil {
			return err
		}
		d.clients = append(d.clients, one)
	}
	d.load = startLoadWith(ctx, d.clients, d.options.writers, d.view, d.pauses)
	return nil
}

// stopMeasurement stops the load, its clients and the stall measurement. It may be called twice.
func (d *demo) stopMeasurement() (err error) {
	if d.load != nil {
		d.load.stop()
	}
	for _, c := range d.clients {
		err = errors.Join(err, c.Close())
	}
	d.clients = nil
	if d.stopStalls != nil {
		err = errors.Join(err, d.stopStalls())
		d.stopStalls = nil
	}
	return err
}

// settleKeys is the number of keys that must be written after a step, so that a pause caused by the step is counted for
// it.
const settleKeys = 100

// finishStep lets some more writes succeed, and prints the longest pause of the current step.
func (d *demo) finishStep(ctx context.Context) error {
	if err := d.load.waitFor(ctx, d.load.written()+min(settleKeys, d.options.keys/10)); err != nil {
		return err
	}
	s := d.pauses.latestStep()
	d.view.printLine("longest time without an acknowledged write: %s%s", formatMillis(s.pause), stallNote(s))
	return nil
}

// addStrictFlag adds --strict, which turns a long pause into an error. By default, the exit status does not depend on
// timing, so that tests also pass on slow machines.
func (o *demoOptions) addStrictFlag(c *cobra.Command) *cobra.Command {
	c.Flags().BoolVar(&o.strict, "strict", false, "fail if writes pause for over two election timeouts (ignores stalls of this machine)")
	return c
}

// verifyMeasurement stops the load, verifies the data, prints the results and checks the pauses.
func (d *demo) verifyMeasurement(ctx context.Context) error {
	if err := d.load.finish(); err != nil {
		return fmt.Errorf("a write failed: %w", err)
	}
	if err := d.verify(ctx); err != nil {
		return err
	}
	if _, unknown := d.load.results(); unknown > 0 {
		return withCode(exitLost, fmt.Errorf("%d writes ended with an unknown outcome", unknown))
	}
	return d.checkPauses()
}

// checkPauses fails if --strict is set and a pause was too long.
func (d *demo) checkPauses() error {
	if s, found := d.pauses.worstOverTarget(d.pauseTarget); found && d.options.strict {
		return fmt.Errorf("nothing was lost, but in step %q no write was acknowledged for %s, although this machine "+
			"itself never stalled for longer than %s (writes should pause for at most %s)",
			s.name, formatMillis(s.pause), formatMillis(s.stall), formatMillis(d.pauseTarget))
	}
	return nil
}
