package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/client"
)

const (
	pausesRate = 200
	// eventTime is how long a leader stays dead or frozen, and how long a period without an event lasts.
	eventTime = 3 * time.Second
)

const (
	rolloutRestarts = "a rollout: its restarts"
	rolloutHold     = "its hold"
	activation      = "its activation"
)

var (
	pauseRows = []row{
		{name: "nothing", title: "no event"},
		{name: "freeze", title: "the leader is frozen"},
		{name: "restart", title: "a rolling restart"},
		{name: "backup", title: "a backup"},
		{name: "snapshot", title: "a snapshot on each server"},
		{name: "check", title: "a state check"},
		{name: "rollout"},
		{name: "costs"}, // only in Python
	}
	rolloutEvents = []string{rolloutRestarts, rolloutHold, activation}
	// largeStateRows concern only the systems with records.
	largeStateRows = []string{"snapshot", "check", "rollout"}

	pythonDict   = system{name: "dict", title: "Python dict"}
	pythonTable  = system{name: "pytable", title: "Python table"}
	pauseSystems = []system{
		{name: "store", title: "key-value store"}, {name: "etcd", title: "etcd"}, goMap, goTable, goDisk, pythonDict, pythonTable,
	}
)

// steadyJob returns a job for the keys and values of the table "servers".
func steadyJob(kind string, rate int) job {
	return job{Kind: kind, Rate: rate, Connections: 1, Keys: 1000, load: load{Bytes: 128}}
}

// steadyJobOf returns the job of one of pauseSystems.
func (b *bench) steadyJobOf(system string) job {
	j := steadyJob(system, pausesRate)
	switch system {
	case "map", "table", "disk":
		j.Kind, j.Records = "fleet", b.records
		j.Table, j.Disk = system != "map", system == "disk"
	case "dict":
		j.Kind, j.Records = "python", b.objects
	case "pytable":
		j.Kind, j.Records = "python", b.records
		j.Table = true
	default:
		return j
	}
	if j.Kind == "python" || j.Records < j.Keys { // A caller in Go first writes all its keys.
		j.Keys = j.Records
	}
	return j
}

// pauses measures the events of one system.
type pauses struct {
	*deployment
	length time.Duration // replaces eventTime
	column pauseColumn
}

func measurePauses(t *trial, from *checkout) (cells [][]string, failures error) {
	rows, rowErr := choose("row", pauseRows, t.rows)
	systems, err := choose("system", pauseSystems, t.systems)
	if err = cmp.Or(rowErr, err); err != nil {
		return nil, err
	}
	var columns []pauseColumn
	for _, s := range systems {
		p, j := &pauses{length: cmp.Or(t.time, eventTime)}, t.steadyJobOf(s.name)
		p.column = pauseColumn{system: s, records: max(j.Records, j.Keys), events: map[string]observation{}}
		left := slices.DeleteFunc(slices.Clone(rows), func(r row) bool {
			return (j.Records == 0 && slices.Contains(largeStateRows, r.name)) || (j.Kind != "python" && r.name == "costs")
		})
		// After a failure, the remaining events get a new cluster.
		for len(left) > 0 && t.ctx.Err() == nil {
			p.deployment = nil
			err := t.inTrial(t.name+"-"+s.name, func(in *trial) error {
				return site{in, from, s.name}.deploy(j, setup{}, func(d *deployment) error { return p.measure(d, &left) })
			})
			if err != nil {
				failures = errors.Join(failures, err)
				p.column.broken = true
				left = left[min(1, len(left)):]
			}
			if p.deployment == nil { // The cluster does not even start.
				break
			}
		}
		columns = append(columns, p.column)
	}
	return pauseCells(pauseFigures(rows), columns), incomplete(errors.Join(failures, t.reportPythonCosts(columns)))
}

// measure removes each row that it has measured.
func (p *pauses) measure(d *deployment, left *[]row) error {
	p.deployment = d
	if d.job.Records > 0 { // A restart then restores the records, as in a cluster that has run for a while.
		if err := cmp.Or(failed(d.awaitReady()), d.step(d.takeSnapshots)); err != nil {
			return err
		}
	}
	for ; len(*left) > 0; *left = (*left)[1:] {
		if err := p.runEvent((*left)[0]); err != nil {
			return fmt.Errorf("%s: %w", (*left)[0].name, err)
		}
	}
	return nil
}

func (p *pauses) runEvent(r row) error {
	inStep := func(do func(context.Context) error) error {
		return p.observe(r.title, func(int) error { return p.step(do) })
	}
	switch r.name {
	case "freeze":
		return p.observe(r.title, p.freeze)
	case "restart":
		return p.observe(r.title, func(int) error {
			err := p.restartAll()
			p.column.starts = p.starts
			return err
		})
	case "backup":
		return inStep(p.backUp)
	case "snapshot":
		return inStep(p.takeSnapshots)
	case "check":
		return inStep(p.checkStates)
	case "costs":
		return p.caller.ask(&p.column.costs, "costs", p.length.Seconds()/3)
	case "rollout":
		return p.rollOut()
	}
	return p.observe(r.title, p.wait)
}

// observe records an event. It begins and ends with a cluster whose servers are all ready.
func (p *pauses) observe(title string, event func(leader int) error) error {
	var m meter
	m.settle(p.servers, p.length/10, 10*p.length)
	before, err := p.awaitReady()
	if err != nil {
		return err
	}
	began := time.Now()
	calls, err := p.callDuring(p.length/10, func() error { return event(before.leader) })
	if err != nil {
		return err
	}
	after, err := p.awaitReady()
	if err != nil {
		return err
	}
	peak, err := p.peakBytes()
	p.column.events[title] = observation{calls, after.terms - before.terms, peak}
	fmt.Printf("%s, %s, %s: %s\n", p.system, title, formatSeconds(time.Since(began)), p.column.events[title])
	return cmp.Or(m.err, err)
}

func (p *pauses) wait(int) error {
	time.Sleep(p.length)
	return nil
}

func (p *pauses) freeze(leader int) error {
	process := p.servers[leader].command.Process
	if err := process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	time.Sleep(p.length)
	return process.Signal(syscall.SIGCONT)
}

// rollOut follows docs/build/releases.md. The caller has the new release from the first restart on.
func (p *pauses) rollOut() error {
	schemaItems, err := p.upgrade(client.UpgradeHold, 0)
	if err = cmp.Or(err, p.caller.finish()); err != nil {
		return err
	}
	p.job.Upgraded = true
	if err := p.startCaller(); err != nil {
		return err
	}
	if err := p.observe(rolloutRestarts, func(int) error { return p.restartAll() }); err != nil {
		return err
	}
	if err := p.observe(rolloutHold, p.wait); err != nil {
		return err
	}
	if held, err := p.upgrade(client.UpgradeShow, 0); err != nil || held != schemaItems {
		return cmp.Or(err, errors.New("the new field has become active during the hold"))
	}
	return p.observe(activation, func(int) error {
		if _, err := p.upgrade(client.UpgradeRelease, schemaItems); err != nil {
			return err
		}
		return failed(p.awaitReady())
	})
}

// upgrade repeats an action until the active schema has more than that many items, and returns their number.
func (p *pauses) upgrade(action client.UpgradeAction, above int) (items int, err error) {
	err = p.step(func(ctx context.Context) error {
		return retryUntilDone(ctx, func() error {
			status, err := p.client.Upgrade(ctx, action)
			if items = status.SchemaItems; err == nil && items <= above {
				err = fmt.Errorf("no new schema becomes active: %+v", status)
			}
			return err
		})
	})
	return items, err
}
