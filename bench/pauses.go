package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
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

var (
	// The README quotes these rows and systems.
	killRow   = row{name: "kill", title: "the leader is killed"}
	freezeRow = row{name: "freeze", title: "the leader is frozen"}
	ownStore  = system{name: "store", title: "key-value store"}
	etcdStore = system{name: "etcd", title: "etcd"}

	pauseRows = []row{
		{name: "nothing", title: "nothing"},
		killRow,
		freezeRow,
		{name: "restart", title: "a rolling restart"},
		{name: "backup", title: "a backup"},
		{name: "snapshot", title: "a snapshot on each server"},
		{name: "check", title: "a state check"},
		{name: "rollout", title: "a rollout"},
	}
	// largeStateRows concern only the systems with records.
	largeStateRows = []string{"snapshot", "check", "rollout"}
	pauseSystems   = []system{
		ownStore, etcdStore, {name: "model", title: "`Model`"}, {name: "python", title: "`@replicated`"},
	}
	pauseHeading = []string{"system", "event", "calls", "pause", "longest", "failed", "elections", "median read", "median write", "peak memory"}
)

// steadyJob returns a job for the keys and values of the table "servers".
func steadyJob(kind string, rate int) job {
	return job{Kind: kind, Rate: rate, Connections: 1, Keys: 1000, load: load{Bytes: 128}}
}

// pauses measures the events of one system.
type pauses struct {
	*deployment
	title      string
	length     time.Duration // replaces eventTime
	stateBytes int64         // 0 if it is not known
	last       period        // of the latest row
	before     period        // of a rollout, while it runs
	cells      [][]string
}

func measurePauses(t *trial, from *checkout) (cells [][]string, failures error) {
	rows, rowErr := choose("row", pauseRows, t.rows)
	systems, err := choose("system", pauseSystems, t.systems)
	if err = cmp.Or(rowErr, err); err != nil {
		return nil, err
	}
	cells = [][]string{pauseHeading}
	for _, s := range systems {
		p, j := &pauses{title: s.title, length: cmp.Or(t.time, eventTime)}, steadyJob(s.name, pausesRate)
		left := slices.Clone(rows)
		switch s.name {
		case "model":
			j.Kind, j.Records = "fleet", recordsPerObject*t.objects
			j.Keys = min(j.Keys, j.Records)
			_, p.stateBytes = filledFleet(j.Records)
		case "python":
			j.Records, j.Keys = t.objects, min(j.Keys, t.objects)
		default:
			left = slices.DeleteFunc(left, func(r row) bool { return slices.Contains(largeStateRows, r.name) })
		}
		// After a failure, the remaining events get a new cluster.
		for len(left) > 0 && t.ctx.Err() == nil {
			err := t.inTrial(t.name+"-"+s.name, func(in *trial) error {
				return site{in, from, s.name}.deploy(j, setup{}, func(d *deployment) error { return p.measure(d, &left) })
			})
			if err != nil {
				failures = errors.Join(failures, err)
				left = p.skipFailed(left, p.deployment == nil)
			}
			p.deployment = nil
		}
		cells = append(cells, p.cells...)
	}
	if t.write && t.ctx.Err() == nil {
		failures = errors.Join(failures, rewriteSection(filepath.Join(from.root, "README.md"), "pauses", pausesHeadline(cells)))
	}
	return cells, incomplete(failures)
}

// pausesHeadline returns the README's excerpt of the table.
func pausesHeadline(cells [][]string) string {
	pause := func(of system, event row) string {
		i := slices.IndexFunc(cells, func(line []string) bool { return line[0] == of.title && line[1] == event.title })
		return cmp.Or(cells[i][slices.Index(pauseHeading, "pause")], "not measured")
	}
	return markdownTable([][]string{
		{"Pause of writes", "oarlock", "etcd"},
		{"the leader's process crashes", pause(ownStore, killRow), pause(etcdStore, killRow)},
		{"the leader freezes, as if its machine had failed", pause(ownStore, freezeRow), pause(etcdStore, freezeRow)},
	})
}

// skipFailed marks the first of the remaining rows as not measured, or all of them, and returns the rest.
func (p *pauses) skipFailed(left []row, all bool) []row {
	count := min(1, len(left))
	if all {
		count = len(left)
	}
	for _, r := range left[:count] {
		p.cells = append(p.cells, notMeasured(len(pauseHeading), p.title, r.title))
	}
	return left[count:]
}

// measure removes each row that it has measured.
func (p *pauses) measure(d *deployment, left *[]row) error {
	p.deployment = d
	if d.job.Records > 0 { // A restart then restores the records, as in a cluster that has run for a while.
		if err := d.step(p.takeSnapshots); err != nil {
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
	case "kill":
		return p.observe(r.title, p.kill)
	case "freeze":
		return p.observe(r.title, p.freeze)
	case "restart":
		return p.observe(r.title, func(int) error { return p.restartAll() })
	case "backup":
		return inStep(p.backUp)
	case "snapshot":
		return inStep(p.takeSnapshots)
	case "check":
		return inStep(p.checkStates)
	case "rollout":
		return p.rollOut()
	}
	return p.observe(r.title, p.wait)
}

// observe adds the row of an event. It begins and ends with a cluster whose servers are all ready.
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
	var peak int64
	for _, server := range p.servers {
		peak = max(peak, m.usage(processes{server}).peakBytes)
	}
	read, write := formatMillis(calls.Read), formatMillis(calls.Write)
	if p.before.Read > 0 {
		read += fmt.Sprintf(" (%.2f)", calls.Read/p.before.Read)
		write += fmt.Sprintf(" (%.2f)", calls.Write/p.before.Write)
	}
	p.last = calls
	p.cells = append(p.cells, []string{
		p.title, title, formatCount(float64(calls.Calls)), formatMillis(calls.Pause), formatMillis(calls.Longest),
		formatCount(float64(calls.Failed)), fmt.Sprint(after.terms - before.terms), read, write, formatMemory(peak, p.stateBytes),
	})
	fmt.Printf("%s, %s: the longest call took %s in %s\n", p.system, title, formatMillis(calls.Longest), formatSeconds(time.Since(began)))
	return m.err
}

func (p *pauses) wait(int) error {
	time.Sleep(p.length)
	return nil
}

func (p *pauses) kill(leader int) error {
	if err := p.stop(leader, syscall.SIGKILL); err != nil {
		return err
	}
	time.Sleep(p.length)
	return p.start(leader)
}

func (p *pauses) freeze(leader int) error {
	process := p.servers[leader].command.Process
	if err := process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	time.Sleep(p.length)
	return process.Signal(syscall.SIGCONT)
}

func (p *pauses) takeSnapshots(ctx context.Context) error {
	for _, m := range p.config.Members {
		if _, err := p.client.TakeSnapshot(ctx, m.Address); err != nil {
			return err
		}
	}
	return nil
}

func (p *pauses) checkStates(ctx context.Context) error {
	result, err := p.client.Check(ctx, client.CheckNow)
	if err == nil && !result.Agrees() {
		err = fmt.Errorf("the replicas do not agree: %+v", result)
	}
	return err
}

// rollOut follows docs/build/upgrade-application.md. The caller has the new release from the first restart on.
func (p *pauses) rollOut() error {
	if err := p.observe("before a rollout", p.wait); err != nil {
		return err
	}
	p.before = p.last
	defer func() { p.before = period{} }()
	schemaItems, err := p.upgrade(client.UpgradeHold, 0)
	if err = cmp.Or(err, p.caller.finish()); err != nil {
		return err
	}
	p.job.Upgraded = true
	if err := p.startCaller(); err != nil {
		return err
	}
	if err := p.observe("its restarts", func(int) error { return p.restartAll() }); err != nil {
		return err
	}
	if err := p.observe("its hold", p.wait); err != nil {
		return err
	}
	if held, err := p.upgrade(client.UpgradeShow, 0); err != nil || held != schemaItems {
		return cmp.Or(err, errors.New("the new field has become active during the hold"))
	}
	return p.observe("its activation", func(int) error {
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
