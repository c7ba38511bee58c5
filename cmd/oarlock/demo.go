package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/config"
)

// demoOptions are the demo's flags.
type demoOptions struct {
	keys    int
	writers int
	dir     string
	keep    bool
	timeout time.Duration // replaces demoTimeout unless it is 0
	strict  bool          // fail if writes pause for too long; only for the demos that measure pauses
}

func newDemo() *cobra.Command {
	var o demoOptions
	c := &cobra.Command{
		Use:   "demo",
		Short: "Kill leaders of a three-server cluster under load, and check that nothing is lost",
		Long: "Starts three `oarlock node` processes on this machine and writes unique keys to them. During the writes,\n" +
			"the demo kills the leader three times and a follower once with SIGKILL, restarting the server each time.\n" +
			"Then it reads back every acknowledged key and compares the states of all servers.\n\n" +
			"Exit status 4: an acknowledged write was lost, or the servers ended up with different data.",
		Args: exactArgs(),
		RunE: o.commandFunc((*demo).killServers),
	}
	c.PersistentFlags().IntVar(&o.keys, "keys", 12_000, "write at least this many keys")
	c.PersistentFlags().IntVar(&o.writers, "writers", 16, "number of concurrent writers")
	c.PersistentFlags().StringVar(&o.dir, "dir", "", "directory for the servers' data (default: a new temporary one)")
	c.PersistentFlags().BoolVar(&o.keep, "keep", false, "keep the data and the servers' logs")
	c.AddCommand(newDemoGrow(&o), newDemoRestart(&o), newDemoRecover(&o), newDemoShards(&o))
	return c
}

// commandFunc returns a command function that runs the given demo.
func (o *demoOptions) commandFunc(scenario func(*demo, context.Context) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, _ []string) error {
		ctx, stop := signalContext(c.Context())
		defer stop()
		return runDemo(ctx, *o, scenario)
	}
}

// demoPorts is the largest number of servers in any demo.
const demoPorts = 5

// demoTimeout ends a demo that hangs. A normal run takes about half a minute.
const demoTimeout = 110 * time.Second

func runDemo(ctx context.Context, o demoOptions, scenario func(*demo, context.Context) error) (err error) {
	if o.keys < 1 || o.writers < 1 {
		return withCode(exitUsage, fmt.Errorf("--keys (%d) and --writers (%d) must be positive", o.keys, o.writers))
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(o.timeout, demoTimeout))
	defer cancel()
	dir, made, err := demoDir(o.dir)
	if err != nil {
		return err
	}
	v := newDemoView(os.Stdout)
	d := &demo{options: o, view: v, dir: dir}
	defer func() {
		d.cluster.stop()
		v.clearProgress()
		switch {
		case err != nil:
			fmt.Fprintf(stdout, "\n  the servers' data and logs are in %s\n", dir)
		case made && !o.keep:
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
	options demoOptions
	view    *demoView
	dir     string
	cluster demoCluster
	load    *demoLoad

	measurement

	failoverTimes []time.Duration
	catchUpTimes  []time.Duration
}

// killServers is the default demo: it kills three leaders and one follower while clients write.
func (d *demo) killServers(ctx context.Context) error {
	d.view.printTitle("oarlock demo: a replicated key-value store survives the loss of its leader")
	if err := d.startCluster(ctx, 3, "three servers: one process each, logs on disk, TCP between them"); err != nil {
		return err
	}
	d.view.printSection(fmt.Sprintf("%d writers put unique keys while servers are killed", d.options.writers))
	d.load = startLoad(ctx, d.cluster.client, d.options.writers, d.view)
	defer d.load.stop()
	for step := range 4 {
		// Spread the kills over the run: each waits for its share of the keys to be written.
		if err := d.load.waitFor(ctx, d.options.keys*(step+1)/6); err != nil {
			return err
		}
		kill := d.killLeader
		if step == 2 {
			kill = d.killFollower
		}
		if err := kill(ctx); err != nil {
			return err
		}
	}
	if err := d.load.waitFor(ctx, d.options.keys); err != nil {
		return err
	}
	d.load.stop()
	return d.verify(ctx)
}

// startCluster formats and starts a cluster, and waits for its first leader.
func (d *demo) startCluster(ctx context.Context, servers int, what string) error {
	v := d.view
	c, port, err := demoConfig(d.dir, servers)
	if err != nil {
		return err
	}
	if err := formatMembers(c, c.Members, "choose another directory with --dir"); err != nil {
		return err
	}
	v.printSection(what)
	began := time.Now()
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
	v.printEvent(began, "server %d is leader in term %d", leader.server, leader.term)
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

// killLeader kills the leader, measures the time until the next write succeeds, and restarts the killed server.
func (d *demo) killLeader(ctx context.Context) error {
	old, err := d.cluster.awaitLeader(ctx, 0, nil)
	if err != nil {
		return err
	}
	victim := d.cluster.process(old.server)
	killed := time.Now()
	if err := victim.kill(); err != nil {
		return err
	}
	d.view.printKill("SIGKILL server %d, the leader (%s keys written)", old.server, formatCount(d.load.written()))
	took, err := d.load.probe(ctx, killed)
	if err != nil {
		return fmt.Errorf("no write succeeded after the leader was killed: %w", err)
	}
	d.failoverTimes = append(d.failoverTimes, took)
	leader, err := d.cluster.awaitLeader(ctx, old.term+1, victim)
	if err != nil {
		return err
	}
	d.view.printEvent(killed, "server %d is leader in term %d; first write after %s", leader.server, leader.term, formatMillis(took))
	return d.restartAndCatchUp(ctx, victim)
}

// killFollower kills and restarts a follower. The remaining majority keeps accepting writes.
func (d *demo) killFollower(ctx context.Context) error {
	leader, err := d.cluster.awaitLeader(ctx, 0, nil)
	if err != nil {
		return err
	}
	victim := d.cluster.otherProcess(leader.server)
	killed := time.Now()
	if err := victim.kill(); err != nil {
		return err
	}
	d.view.printKill("SIGKILL server %d, a follower (%s keys written)", victim.member.ID, formatCount(d.load.written()))
	took, err := d.load.probe(ctx, killed)
	if err != nil {
		return fmt.Errorf("no write succeeded after a follower was killed: %w", err)
	}
	d.view.printEvent(killed, "server %d is still leader; next write after %s", leader.server, formatMillis(took))
	return d.restartAndCatchUp(ctx, victim)
}

// restartAndCatchUp starts a stopped server and waits until it has caught up.
func (d *demo) restartAndCatchUp(ctx context.Context, p *demoProcess) error {
	missed := d.load.written()
	began := time.Now()
	if err := p.start(); err != nil {
		return err
	}
	if err := d.cluster.awaitCaughtUp(ctx, p); err != nil {
		return fmt.Errorf("server %d did not catch up: %w", p.member.ID, err)
	}
	took := time.Since(began)
	d.catchUpTimes = append(d.catchUpTimes, took)
	d.view.printEvent(began, "server %d caught up %s after its restart, while %s more keys were written",
		p.member.ID, formatMillis(took), formatCount(d.load.written()-missed))
	return nil
}

// verify reads back every acknowledged key and compares the states of all servers.
func (d *demo) verify(ctx context.Context) error {
	v := d.view
	v.printSection("checking that nothing was lost")
	acked, unknown := d.load.results()
	began := time.Now()
	lost, err := d.load.readBack(ctx)
	if err != nil {
		return fmt.Errorf("reading back: %w", err)
	}
	v.printEvent(began, "read back %s acknowledged keys: %s missing or wrong", formatCount(acked), formatCount(lost))
	began = time.Now()
	states, err := d.cluster.collectStates(ctx)
	if err != nil {
		return fmt.Errorf("comparing the servers' states: %w", err)
	}
	same := true
	for _, s := range states {
		same = same && s.hash == states[0].hash && s.applied == states[0].applied
		v.printEvent(began, "server %d   applied %-8s %s keys   state %016x", s.server, formatCount(int(s.applied)), formatCount(s.keys), s.hash)
	}
	if d.pauses != nil {
		v.printPauses(d.pauses, d.pauseTarget)
	}
	v.printSummary(d, unknown, lost, same)
	switch {
	case lost > 0:
		return withCode(exitLost, fmt.Errorf("%d acknowledged keys are lost", lost))
	case !same:
		return withCode(exitLost, fmt.Errorf("the states of the %s servers differ", spellNumber(len(states))))
	case acked < d.options.keys:
		return fmt.Errorf("only %d of %d keys were written", acked, d.options.keys)
	}
	return nil
}
