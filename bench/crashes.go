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
)

// crash describes one row of the table "crashes".
type crash struct {
	setup
	clients, rounds int
}

var (
	crashRows = []row{
		{name: "plain", title: "default settings"},
		{name: "tls", title: "TLS"},
		{name: "shards", title: "32 shards"},
		{name: "leases", title: "leases"},
		{name: "clients", title: "TLS and 1,000 clients"},
	}
	crashes = map[string]crash{
		"plain":   {setup{}, 1, 20},
		"tls":     {setup{tls: true}, 1, 20},
		"shards":  {setup{shards: 32}, 1, 20},
		"leases":  {setup{leases: true}, 1, roundsMin},
		"clients": {setup{tls: true}, 1000, 1}, // Its handshakes can keep a small machine busy for many seconds.
	}
)

// measureCrashes kills the leaders of two clusters in turns.
func measureCrashes(t *trial, from *checkout) (cells [][]string, failures error) {
	rows, rowErr := choose("row", crashRows, t.rows)
	sites, err := t.chooseSites(from)
	if err = cmp.Or(rowErr, err); err != nil {
		return nil, err
	}
	cells = [][]string{append(seriesHeading("longest call", sites), "failed calls", "rounds")}
	for _, r := range rows {
		c := crashes[r.name]
		c.rounds = cmp.Or(t.rounds, c.rounds)
		line := notMeasured(len(cells[0]), r.title)
		failures = errors.Join(failures, t.inTrial(t.name+"-"+r.name, func(in *trial) error {
			return c.deployAll(in, sites, nil, func(all []*deployment) error {
				longest, failedCalls, err := c.takeRounds(all)
				if err == nil {
					line = append(longest.cells(r.title, formatMillis), fmt.Sprint(failedCalls), fmt.Sprint(c.rounds))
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
	j := steadyJob("store", crashesRate)
	j.Connections = c.clients
	if c.shards > 0 {
		j.Kind = "shards"
	}
	return site{in, sites[0].from, sites[0].system}.deploy(j, c.setup, func(d *deployment) error {
		return c.deployAll(in, sites[1:], append(running, d), work)
	})
}

func (c crash) takeRounds(all []*deployment) (longest series, failedCalls int, err error) {
	longest = make(series, len(all))
	for range c.rounds {
		for i, d := range all {
			calls, err := c.killLeader(d)
			if err != nil {
				return nil, 0, fmt.Errorf("%s: %w", d.system, err)
			}
			longest[i], failedCalls = append(longest[i], calls.Longest), failedCalls+calls.Failed
		}
	}
	for i, d := range all {
		fmt.Printf("%s, %s: the longest calls took %.3f s\n", d.name, d.system, longest[i])
	}
	return longest, failedCalls, nil
}

// killLeader also starts the server again, so that the next turn finds an idle machine.
func (c crash) killLeader(d *deployment) (calls period, err error) {
	before, err := d.awaitReady()
	if err != nil {
		return calls, err
	}
	calls, err = d.callDuring(crashMargin, func() error {
		err := d.stop(before.leader, syscall.SIGKILL)
		time.Sleep(time.Duration(c.clients) * time.Second / crashesRate) // Each client then has found the new leader.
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
