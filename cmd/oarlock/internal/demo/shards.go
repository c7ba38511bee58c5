package demo

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/oarlock/oarlock/client"
)

const (
	demoSet      = "demo"
	demoReplicas = 3
	// demoShardsTimeout limits the Shards demo, in place of demoTimeout. A normal run takes about a minute.
	demoShardsTimeout = 5 * time.Minute
	// demoWritePause is how long a writer sleeps between writes. It limits the load, because five servers may have to share
	// two cores.
	demoWritePause = 10 * time.Millisecond
)

// Shards spreads a shard set over servers that join, fail and leave, while clients write.
func Shards(ctx context.Context, o Options) error {
	return run(ctx, o, demoShardsTimeout, func(d *demo, ctx context.Context) error {
		return (&shardsDemo{demo: d, count: o.Shards}).run(ctx)
	})
}

// shardsDemo is a run of `oarlock demo shards`.
type shardsDemo struct {
	*demo
	count   int
	shares  []serverShare // each server's shard counts after the latest step
	slowest time.Duration // the slowest write of all steps
}

func (d *shardsDemo) run(ctx context.Context) error {
	d.view.printTitle(fmt.Sprintf("oarlock demo shards: %d shards follow the servers as they come and go", d.count))
	if err := d.startCluster(ctx, 3, "three servers: one process each, logs on disk, TCP between them"); err != nil {
		return err
	}
	defer func() {
		if d.load != nil {
			d.load.Stop()
		}
	}()
	steps := []struct {
		title string
		run   func(context.Context) error
	}{
		{fmt.Sprintf("%d shards with three replicas each; %d writers put unique keys from now on", d.count, d.options.Writers), d.createSet},
		{"two servers join, and take their share", d.addTwoServers},
		{"a server loses its disk, and gets its shards back from the others", d.replaceServer},
		{"a server is drained and removed", d.drainServer},
	}
	for n, step := range steps {
		d.view.printSection(step.title)
		stop := d.showShares(ctx)
		err := step.run(ctx)
		if err == nil {
			err = d.cluster.client.Balance(ctx, client.BalanceOptions{})
		}
		if err == nil {
			d.view.printEvent("nothing is left to move")
			err = d.load.WaitFor(ctx, max(d.options.Keys*(n+1)/len(steps), d.load.Written()+d.options.Keys/10))
		}
		stop()
		if err != nil {
			return err
		}
		if err := d.checkShares(ctx); err != nil {
			return err
		}
	}
	return d.verifyShards(ctx)
}

func (d *shardsDemo) createSet(ctx context.Context) error {
	if err := d.runCommand(ctx, "shards", "create", d.cluster.conf.Path(), demoSet, "--count", strconv.Itoa(d.count)); err != nil {
		return err
	}
	set, err := d.cluster.client.Shards(ctx, demoSet)
	if err != nil {
		return err
	}
	d.load = &Load{client: d.cluster.client, shards: set, pause: demoWritePause, view: &view{}} // The view is silent, because showShares prints the key count.
	d.load.start(ctx, []*client.Client{d.cluster.client}, d.options.Writers)
	return nil
}

func (d *shardsDemo) addTwoServers(ctx context.Context) error {
	if err := errors.Join(d.joinServer(ctx, 4), d.joinServer(ctx, 5)); err != nil {
		return err
	}
	return d.runCommand(ctx, "member", "add", d.cluster.conf.Path(), "4", "5")
}

func (d *shardsDemo) replaceServer(ctx context.Context) error {
	p, path := d.cluster.process(2), d.cluster.conf.Path()
	if err := p.kill(); err != nil {
		return err
	}
	killed := time.Now()
	d.view.printKill("SIGKILL server 2, which leads %d shards, and delete its data", d.shares[1].leaders)
	if err := os.RemoveAll(d.cluster.conf.DataDir(p.member)); err != nil {
		return err
	}
	if err := d.readEveryShard(ctx); err != nil {
		return err
	}
	d.view.printEvent("all %d shards have answered, %s after the kill", d.count, formatMillis(time.Since(killed)))
	if err := d.runCommand(ctx, "join", path, "2"); err != nil {
		return err
	}
	if err := p.start(); err != nil {
		return err
	}
	if err := poll(ctx, func() bool { _, err := p.groupStatus(ctx); return err == nil }); err != nil {
		return fmt.Errorf("server 2 does not answer: %w; see its log %s", err, p.logPath)
	}
	return d.runCommand(ctx, "member", "replace", path, "2")
}

// readEveryShard makes a linearizable read in all shards at once.
func (d *shardsDemo) readEveryShard(ctx context.Context) error {
	failed := make([]error, d.count)
	var readers sync.WaitGroup
	for n, shard := range d.load.shards.All() {
		readers.Go(func() { failed[n] = shard.Barrier(ctx) })
	}
	readers.Wait()
	if n := slices.IndexFunc(failed, func(err error) bool { return err != nil }); n >= 0 {
		return fmt.Errorf("shard %d does not answer: %w", n, failed[n])
	}
	return nil
}

func (d *shardsDemo) drainServer(ctx context.Context) error {
	for _, verb := range []string{"drain", "remove"} {
		if err := d.runCommand(ctx, "member", verb, d.cluster.conf.Path(), "1"); err != nil {
			return err
		}
	}
	return d.stopRemovedServer(ctx, d.cluster.process(1))
}

// verifyShards stops the load, reads back every key, and compares the replicas.
func (d *shardsDemo) verifyShards(ctx context.Context) error {
	v := d.view
	if err := d.load.Finish(); err != nil {
		return fmt.Errorf("a write failed: %w", err)
	}
	v.printSection("checking that nothing was lost")
	acked, unknown := d.load.Results()
	lost, err := d.load.ReadBack(ctx)
	if err != nil {
		return fmt.Errorf("reading back: %w", err)
	}
	v.printEvent("read back %s acknowledged keys: %s missing or wrong", formatCount(acked), formatCount(lost))
	if lost > 0 || unknown > 0 {
		v.print("1;31", "\n  SOMETHING WAS LOST\n")
		return lossf("%d acknowledged keys are missing or wrong, and %d writes have an unknown outcome", lost, unknown)
	}
	if err := d.runCommand(ctx, "verify", d.cluster.conf.Path()); err != nil {
		return err
	}
	v.printSection("result")
	v.printLine("keys acknowledged      %s, each applied once", formatCount(acked))
	v.printLine("calls that failed      0; the slowest write took %s", formatMillis(d.slowest))
	v.printLine("state                  equal on all replicas of all %d shards", d.count)
	replicas, leaders := unevenness(d.shares, d.count)
	v.printLine("replicas               within %.0f%% of even", math.Ceil(100*replicas))
	v.printLine("leaders                within %.0f%% of even", math.Ceil(100*leaders))
	v.printLine("time                   %s", v.elapsed())
	v.print("1;32", "\n  nothing was lost, and the servers share the work evenly\n")
	return nil
}
