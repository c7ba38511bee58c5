package demo

import (
	"context"
	"fmt"
	"time"
)

// Failover kills three leaders and one follower while clients write.
func Failover(ctx context.Context, o Options) error {
	return run(ctx, o, demoTimeout, (*demo).killServers)
}

func (d *demo) killServers(ctx context.Context) error {
	d.view.printTitle("oarlock demo: a replicated key-value store survives the loss of its leader")
	if err := d.startCluster(ctx, 3, "three servers: one process each, logs on disk, TCP between them"); err != nil {
		return err
	}
	d.view.printSection(fmt.Sprintf("%d writers put unique keys while servers are killed", d.options.Writers))
	d.load = startLoad(ctx, d.cluster.client, d.options.Writers, d.view)
	defer d.load.Stop()
	for step := range 4 {
		// Spread the kills over the run: each waits for its share of the keys to be written.
		if err := d.load.WaitFor(ctx, d.options.Keys*(step+1)/6); err != nil {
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
	if err := d.load.WaitFor(ctx, d.options.Keys); err != nil {
		return err
	}
	d.load.Stop()
	return d.verify(ctx)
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
	d.view.printKill("SIGKILL server %d, the leader (%s keys written)", old.server, formatCount(d.load.Written()))
	took, err := d.load.Probe(ctx, killed)
	if err != nil {
		return fmt.Errorf("no write succeeded after the leader was killed: %w", err)
	}
	d.failoverTimes = append(d.failoverTimes, took)
	leader, err := d.cluster.awaitLeader(ctx, old.term+1, victim)
	if err != nil {
		return err
	}
	d.view.printEvent("server %d is leader in term %d; first write after %s", leader.server, leader.term, formatMillis(took))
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
	d.view.printKill("SIGKILL server %d, a follower (%s keys written)", victim.member.ID, formatCount(d.load.Written()))
	took, err := d.load.Probe(ctx, killed)
	if err != nil {
		return fmt.Errorf("no write succeeded after a follower was killed: %w", err)
	}
	d.view.printEvent("server %d is still leader; next write after %s", leader.server, formatMillis(took))
	return d.restartAndCatchUp(ctx, victim)
}
