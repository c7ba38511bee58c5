package demo

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// Grow grows a cluster from one server to five, and shrinks it to one of the new servers, while clients write.
func Grow(ctx context.Context, o Options) error {
	return run(ctx, o, demoTimeout, (*demo).growAndShrink)
}

func (d *demo) growAndShrink(ctx context.Context) error {
	d.view.printTitle("oarlock demo grow: from one server to five, then down to one of the new servers")
	if err := d.startCluster(ctx, 1, "one server: a log on disk, TCP for clients and other servers"); err != nil {
		return err
	}
	if err := d.startMeasurement(ctx, 4); err != nil {
		return err
	}
	defer d.stopMeasurement() //nolint:errcheck // verifyMeasurement reports the errors that matter.
	d.view.printSection(fmt.Sprintf("%d writers put unique keys while four servers join", d.options.Writers))
	steps := []func(context.Context) error{
		d.addServersStep(2), d.addServersStep(3), d.addServersStep(4, 5), d.compareStates,
		d.removeServersStep(1), d.removeServersStep(2, 3), d.removeServersStep(5),
	}
	for n, step := range steps {
		if err := d.load.WaitFor(ctx, d.options.Keys*(n+1)/(len(steps)+1)); err != nil {
			return err
		}
		if err := step(ctx); err != nil {
			return err
		}
	}
	if err := d.load.WaitFor(ctx, d.options.Keys); err != nil {
		return err
	}
	return d.verifyMeasurement(ctx)
}

// addServersStep returns a step that formats and starts new servers, and adds them in one membership change.
func (d *demo) addServersStep(ids ...raft.ServerID) func(context.Context) error {
	return func(ctx context.Context) error {
		d.pauses.beginStep("add " + formatServers(ids))
		began := time.Now()
		words := []string{"member", "add", d.cluster.conf.Path()}
		for _, id := range ids {
			if err := d.joinServer(ctx, id); err != nil {
				return err
			}
			words = append(words, formatID(id))
		}
		if err := d.runCommand(ctx, words...); err != nil {
			return err
		}
		d.view.printEvent("%s voters after %s: %s", spellNumber(len(d.cluster.processes)), formatMillis(time.Since(began)), d.describeLeader(ctx))
		return d.finishStep(ctx)
	}
}

// joinServer formats a new server with `oarlock join`, and starts it.
func (d *demo) joinServer(ctx context.Context, id raft.ServerID) error {
	c := &d.cluster
	if err := d.runCommand(ctx, "join", c.conf.Path(), formatID(id), "--address", c.address(id)); err != nil {
		return err
	}
	conf, err := config.Load(c.conf.Path())
	if err != nil {
		return err
	}
	m, err := conf.Member(id)
	if err != nil {
		return err
	}
	c.conf = conf
	p, err := c.startMember(m, d.dir)
	if err != nil {
		return err
	}
	d.view.printLine("server %d   %s   pid %d", id, m.Address, p.pid())
	if err := poll(ctx, func() bool { _, err := p.groupStatus(ctx); return err == nil }); err != nil {
		return fmt.Errorf("server %d does not answer: %w; see its log %s", id, err, p.logPath)
	}
	return nil
}

// runCommand prints an oarlock command line and runs it in a new process.
func (d *demo) runCommand(ctx context.Context, words ...string) error {
	d.view.print("36", "  %8s   $ oarlock %s", d.view.elapsed(), strings.Join(shortenPaths(words, d.dir), " "))
	self, err := os.Executable()
	if err != nil {
		return err
	}
	command := exec.CommandContext(ctx, self, words...)
	// The user's TLS files are for another cluster.
	command.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "OARLOCK_TLS_") })
	if out, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("oarlock %s: %w: %s", strings.Join(words, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

func formatID(id raft.ServerID) string { return strconv.FormatUint(uint64(id), 10) }

// shortenPaths removes the demo's directory from the arguments, for display.
func shortenPaths(words []string, dir string) []string {
	short := slices.Clone(words)
	for k := range short {
		short[k] = strings.TrimPrefix(short[k], dir+string(filepath.Separator))
	}
	return short
}

// describeLeader returns a description of the current leader, for display only.
func (d *demo) describeLeader(ctx context.Context) string {
	leader, err := d.cluster.awaitLeader(ctx, 0, nil)
	if err != nil {
		return "no leader"
	}
	return fmt.Sprintf("server %d is leader in term %d", leader.server, leader.term)
}

// removeServersStep returns a step that removes servers in one membership change, and then stops them.
func (d *demo) removeServersStep(ids ...raft.ServerID) func(context.Context) error {
	return func(ctx context.Context) error {
		leader, err := d.cluster.awaitLeader(ctx, 0, nil)
		if err != nil {
			return err
		}
		what := "remove " + formatServers(ids)
		if slices.Contains(ids, leader.server) {
			what += fmt.Sprintf(" (%d is leader)", leader.server)
		}
		d.pauses.beginStep(what)
		began := time.Now()
		words := []string{"member", "remove", d.cluster.conf.Path()}
		for _, id := range ids {
			words = append(words, formatID(id))
		}
		if err := d.runCommand(ctx, words...); err != nil {
			return err
		}
		for _, id := range ids {
			if err := d.stopRemovedServer(ctx, d.cluster.process(id)); err != nil {
				return err
			}
		}
		d.view.printEvent("%s left after %s: %s", spellNumber(len(d.cluster.processes)), formatMillis(time.Since(began)), d.describeLeader(ctx))
		return d.finishStep(ctx)
	}
}

// stopRemovedServer waits until a server reports that it was removed, and then stops it.
func (d *demo) stopRemovedServer(ctx context.Context, p *process) error {
	err := poll(ctx, func() bool {
		g, err := p.groupStatus(ctx)
		return err == nil && g.Removed && g.Role != raft.RoleLeader.String()
	})
	if err != nil {
		return fmt.Errorf("server %d did not learn that it was removed: %w", p.member.ID, err)
	}
	if err := p.terminate(ctx); err != nil {
		return err
	}
	d.cluster.forgetProcess(p)
	return nil
}

// compareStates suspends the writers and checks that all servers have the same state.
func (d *demo) compareStates(ctx context.Context) error {
	resume := d.load.suspend()
	defer resume()
	states, err := d.cluster.collectStates(ctx)
	if err != nil {
		return fmt.Errorf("comparing the servers' states: %w", err)
	}
	for _, s := range states {
		if s.hash != states[0].hash {
			return lossf("the states of servers %d and %d differ: %016x, %016x",
				s.server, states[0].server, s.hash, states[0].hash)
		}
	}
	d.view.printSection("the writers pause, to compare the states")
	d.view.printEvent("all %s servers have %s keys, state %016x", spellNumber(len(states)), formatCount(states[0].keys), states[0].hash)
	d.view.printSection("removing servers until one of the new ones is left")
	return nil
}

// formatServers returns a phrase such as "servers 4 and 5".
func formatServers(ids []raft.ServerID) string {
	words := make([]string, len(ids))
	for k, id := range ids {
		words[k] = formatID(id)
	}
	if len(ids) == 1 {
		return "server " + words[0]
	}
	return "servers " + strings.Join(words[:len(words)-1], ", ") + " and " + words[len(words)-1]
}
