package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Restart restarts each server once while clients write. It prefers the current leader, which is the harder
// case.
func Restart(ctx context.Context, o Options) error {
	return run(ctx, o, demoTimeout, (*demo).restartServers)
}

func (d *demo) restartServers(ctx context.Context) error {
	d.view.printTitle("oarlock demo restart: restart every server without client errors")
	if err := d.startCluster(ctx, 3, "three servers: one process each, logs on disk, TCP between them"); err != nil {
		return err
	}
	if err := d.startMeasurement(ctx, 4); err != nil {
		return err
	}
	defer d.stopMeasurement() //nolint:errcheck // verifyMeasurement reports the errors that matter.
	d.view.printSection(fmt.Sprintf("%d writers put unique keys while every server is restarted, as for an upgrade", d.options.Writers))
	var done []raft.ServerID
	for n := range d.cluster.processes {
		if err := d.load.WaitFor(ctx, d.options.Keys*(n+1)/(len(d.cluster.processes)+1)); err != nil {
			return err
		}
		p, leads, err := d.nextToRestart(ctx, done)
		if err != nil {
			return err
		}
		if err := d.restart(ctx, p, leads); err != nil {
			return err
		}
		done = append(done, p.member.ID)
	}
	if err := d.load.WaitFor(ctx, d.options.Keys); err != nil {
		return err
	}
	return d.verifyMeasurement(ctx)
}

// nextToRestart returns the leader, or another server if the leader has already been restarted.
func (d *demo) nextToRestart(ctx context.Context, done []raft.ServerID) (p *process, leads bool, err error) {
	leader, err := d.cluster.awaitLeader(ctx, 0, nil)
	if err != nil {
		return nil, false, err
	}
	if !slices.Contains(done, leader.server) {
		return d.cluster.process(leader.server), true, nil
	}
	for _, p := range d.cluster.processes {
		if !slices.Contains(done, p.member.ID) {
			return p, false, nil
		}
	}
	return nil, false, errors.New("every server was restarted")
}

// restart stops one server with SIGTERM, starts it again, and waits until it has caught up.
func (d *demo) restart(ctx context.Context, p *process, leads bool) error {
	what := fmt.Sprintf("server %d, a follower", p.member.ID)
	if leads {
		what = fmt.Sprintf("server %d, the leader", p.member.ID)
	}
	d.pauses.beginStep("restart " + what)
	d.view.printKill("SIGTERM %s (%s keys written)", what, formatCount(d.load.Written()))
	began := time.Now()
	if err := p.terminate(ctx); err != nil {
		return err
	}
	took := time.Since(began)
	leader, err := d.cluster.awaitLeader(ctx, 0, p)
	if err != nil {
		return err
	}
	d.view.printEvent("it exited after %s, and server %d is leader in term %d", formatMillis(took), leader.server, leader.term)
	if err := d.restartAndCatchUp(ctx, p); err != nil {
		return err
	}
	return d.finishStep(ctx)
}
