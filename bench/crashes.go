package main

import (
	"cmp"
	"errors"
	"fmt"
	"syscall"
	"time"
)

const (
	crashesRate = 500
	crashMargin = 100 * time.Millisecond
	// uptimeMin exceeds the transport's BackoffMax. Peers treat an earlier end as part of a crash loop, and dial again slowly.
	uptimeMin = 1200 * time.Millisecond
)

// crash describes one row of the table "crashes".
type crash struct {
	setup
	kind   string // of its job
	rounds int
}

var (
	crashRows = []row{
		{name: "plain", title: "default settings"},
		{name: "tls", title: "TLS"},
		{name: "shards", title: "32 shards"},
		{name: "leases", title: "leases"},
		{name: "etcd", title: "etcd"},
	}
	crashes = map[string]crash{
		"plain":  {setup{}, "store", 20},
		"tls":    {setup{tls: true}, "store", 20},
		"shards": {setup{shards: 32}, "shards", 20},
		"leases": {setup{leases: true}, "store", roundsMin},
		"etcd":   {setup{}, "etcd", 3},
	}
)

// measureCrashes kills the leader of each build in turns.
func measureCrashes(t *trial, _ *checkout) (cells [][]string, failures error) {
	sites := t.pairedSites()
	rows, err := choose("row", crashRows, t.rows)
	if err != nil {
		return nil, err
	}
	heading := seriesHeading("", sites)
	heading[1] = "longest call"
	cells = [][]string{append(heading, "pause of writes", "failed calls", "rounds")}
	for _, r := range rows {
		c := crashes[r.name]
		c.rounds = cmp.Or(t.rounds, c.rounds)
		line := notMeasured(len(cells[0]), r.title)
		failures = errors.Join(failures, t.inTrial(t.name+"-"+r.name, func(in *trial) error {
			return c.deployAll(in, sites, nil, func(all []*deployment) error {
				longest, pause, failedCalls, err := c.takeRounds(all)
				if err == nil {
					line = append(longest.cells(r.title, formatMillis), formatMillis(median(pause[0])), fmt.Sprint(failedCalls), fmt.Sprint(c.rounds))
				}
				return err
			})
		}))
		cells = append(cells, line)
	}
	return cells, incomplete(failures)
}

// deployAll calls work with the running deployments, and one more for each site.
func (c crash) deployAll(in *trial, sites []site, running []*deployment, work func([]*deployment) error) error {
	if len(sites) == 0 {
		return work(running)
	}
	j := steadyJob(c.kind, crashesRate)
	return site{in, sites[0].from, sites[0].system}.deploy(j, c.setup, func(d *deployment) error {
		return c.deployAll(in, sites[1:], append(running, d), work)
	})
}

func (c crash) takeRounds(all []*deployment) (longest, pause series, failedCalls int, err error) {
	longest, pause = make(series, len(all)), make(series, len(all))
	for range c.rounds {
		time.Sleep(uptimeMin)
		for i, d := range all {
			calls, err := c.killLeader(d)
			if err != nil {
				return nil, nil, 0, fmt.Errorf("%s: %w", d.system, err)
			}
			longest[i], failedCalls = append(longest[i], calls.Longest), failedCalls+calls.Failed
			pause[i] = append(pause[i], calls.Pause)
		}
	}
	for i, d := range all {
		fmt.Printf("%s, %s: the longest calls took %.3f s\n", d.name, d.system, longest[i])
	}
	return longest, pause, failedCalls, nil
}

// killLeader also starts the server again, so that the next turn finds an idle machine.
func (c crash) killLeader(d *deployment) (calls period, err error) {
	before, err := d.awaitReady()
	if err != nil {
		return calls, err
	}
	calls, err = d.callDuring(crashMargin, func() error {
		err := d.stop(before.leader, syscall.SIGKILL)
		if c.kind == "etcd" { // Its client repeats no write, so only a new one can end the pause.
			time.Sleep(eventTime)
		}
		return err
	})
	if err = cmp.Or(err, d.start(before.leader)); err != nil {
		return calls, err
	}
	after, err := d.awaitReady()
	if err == nil && after.terms == before.terms {
		err = errors.New("no election has followed the end of the leader")
	}
	return calls, err
}
