// Package demo runs the scenarios of `oarlock demo`. Each starts servers as processes of the running executable, writes
// to them while they fail or change, and checks that no acknowledged write was lost.
package demo

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/oarlock/oarlock/config"
)

// Options configures a demo.
type Options struct {
	Keys    int    // write at least this many keys; must be positive
	Writers int    // the number of concurrent writers; must be positive
	Shards  int    // the number of shards that the Shards demo creates
	Dir     string // the directory for the servers' data; empty means a new temporary one
	Keep    bool   // do not delete the temporary directory at the end
	Strict  bool   // fail if writes pause for too long; only Grow and Restart measure pauses
	Output  *os.File
	// Format formats the stores of all members.
	Format func(*config.Config) error
}

// LossError reports that a write was lost or executed twice, or that the servers' states differ.
type LossError string

// Error implements error.
func (e LossError) Error() string { return string(e) }

func lossf(format string, a ...any) error { return LossError(fmt.Sprintf(format, a...)) }

// demoPorts is the largest number of servers in any demo.
const demoPorts = 5

// demoTimeout ends a demo that hangs. A normal run takes about half a minute.
const demoTimeout = 110 * time.Second

func run(ctx context.Context, o Options, timeout time.Duration, scenario func(*demo, context.Context) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	dir, made, err := demoDir(o.Dir)
	if err != nil {
		return err
	}
	v := newView(o.Output)
	d := &demo{options: o, view: v, dir: dir}
	defer func() {
		d.cluster.stop()
		v.clearProgress()
		switch {
		case err != nil:
			v.print("", "\n  the servers' data and logs are in %s", dir)
		case made && !o.Keep:
			err = os.RemoveAll(dir)
		}
	}()
	return scenario(d, ctx)
}

func demoDir(dir string) (path string, made bool, err error) {
	if dir == "" {
		path, err = os.MkdirTemp("", "oarlock-demo-")
		return path, true, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", false, err
	}
	path, err = filepath.Abs(dir)
	return path, false, err
}

// demo holds the cluster, the load and the measurements of one demo run.
type demo struct {
	options Options
	view    *view
	dir     string
	cluster cluster
	load    *Load

	measurement

	failoverTimes []time.Duration
	catchUpTimes  []time.Duration
}

// startCluster formats and starts a cluster, and waits for its first leader.
func (d *demo) startCluster(ctx context.Context, servers int, what string) error {
	v := d.view
	c, port, err := demoConfig(d.dir, servers)
	if err != nil {
		return err
	}
	if err := d.options.Format(c); err != nil {
		return err
	}
	v.printSection(what)
	d.cluster.firstPort = port
	if err := d.cluster.start(c, d.dir); err != nil {
		return err
	}
	for _, p := range d.cluster.processes {
		v.printLine("server %d   %s   pid %d", p.member.ID, p.member.Address, p.pid())
	}
	leader, err := d.cluster.awaitLeader(ctx, 0, nil)
	if err != nil {
		return fmt.Errorf("no leader was elected: %w", err)
	}
	v.printEvent("server %d is leader in term %d", leader.server, leader.term)
	return nil
}

func demoConfig(dir string, servers int) (c *config.Config, port int, err error) {
	port, err = findFreePorts(demoPorts)
	if err != nil {
		return nil, 0, err
	}
	c, err = config.Generate(servers, filepath.Join(dir, "data"), port)
	if err != nil {
		return nil, 0, err
	}
	return c, port, c.Write(filepath.Join(dir, "cluster.toml"))
}

// restartAndCatchUp starts a stopped server and waits until it has caught up.
func (d *demo) restartAndCatchUp(ctx context.Context, p *process) error {
	missed := d.load.Written()
	began := time.Now()
	if err := p.start(); err != nil {
		return err
	}
	if err := d.cluster.awaitCaughtUp(ctx, p); err != nil {
		return fmt.Errorf("server %d did not catch up: %w", p.member.ID, err)
	}
	took := time.Since(began)
	d.catchUpTimes = append(d.catchUpTimes, took)
	d.view.printEvent("server %d caught up %s after its restart, while %s more keys were written",
		p.member.ID, formatMillis(took), formatCount(d.load.Written()-missed))
	return nil
}

// verify reads back every acknowledged key and compares the states of all servers.
func (d *demo) verify(ctx context.Context) error {
	v := d.view
	v.printSection("checking that nothing was lost")
	acked, unknown := d.load.Results()
	lost, err := d.load.ReadBack(ctx)
	if err != nil {
		return fmt.Errorf("reading back: %w", err)
	}
	v.printEvent("read back %s acknowledged keys: %s missing or wrong", formatCount(acked), formatCount(lost))
	states, err := d.cluster.collectStates(ctx)
	if err != nil {
		return fmt.Errorf("comparing the servers' states: %w", err)
	}
	same := true
	for _, s := range states {
		same = same && s.hash == states[0].hash && s.applied == states[0].applied
		v.printEvent("server %d   applied %-8s %s keys   state %016x", s.server, formatCount(int(s.applied)), formatCount(s.keys), s.hash)
	}
	if d.pauses != nil {
		v.printPauses(d.pauses, d.pauseTarget)
	}
	v.printSummary(d, unknown, lost, same)
	switch {
	case lost > 0:
		return lossf("%d acknowledged keys are lost", lost)
	case !same:
		return lossf("the states of the %s servers differ", spellNumber(len(states)))
	case acked < d.options.Keys:
		return fmt.Errorf("only %d of %d keys were written", acked, d.options.Keys)
	}
	return nil
}
