package main

import (
	"cmp"
	"fmt"
	"syscall"
	"time"
)

// crowdPause is the time that clients in use need to connect to one more server. docs/operate/running.md advises it
// between restarts.
const crowdPause = 10 * time.Second

// crowd is a deployment with TLS, whose calls come from many clients in turn.
type crowd struct {
	*deployment
	cells       [][]string
	failedCalls int
}

func measureCrowd(t *trial, from *checkout) ([][]string, error) {
	c := crowd{cells: [][]string{{formatCount(float64(t.crowdClients)) + " clients with TLS", "oarlock"}}}
	err := site{t, from, "oarlock"}.deploy(steadyJob("store", min(crashesRate, t.crowdClients)), setup{tls: true}, func(d *deployment) error {
		c.deployment = d
		for _, measure := range []func() error{c.measureStart, c.measureRestarts, c.measureIdle, c.measureKill} {
			if err := measure(); err != nil {
				return err
			}
		}
		c.add("failed calls", fmt.Sprint(c.failedCalls))
		return nil
	})
	return c.cells, err
}

func (c *crowd) add(title, figure string) { c.cells = append(c.cells, []string{title, figure}) }

// measureStart replaces the deployment's caller, whose start may have included a build. Each client writes one key.
func (c *crowd) measureStart() (err error) {
	c.job.Connections, c.job.Keys = c.crowdClients, c.crowdClients
	began := time.Now()
	if c.caller, err = c.startWorker("crowd", c.job); err != nil {
		return err
	}
	if _, err := c.callDuring(0, func() error { return nil }); err != nil {
		return err
	}
	c.add("cold start, until each has written", formatMillis(time.Since(began).Seconds()))
	return c.addLongest("longest call while they open spare connections", func() error {
		time.Sleep(crowdPause * 3 / 2)
		return nil
	})
}

func (c *crowd) addLongest(title string, work func() error) error {
	calls, err := c.callDuring(crashMargin, work)
	if err == nil {
		c.failedCalls += calls.Failed
		c.add(title, formatMillis(calls.Longest))
	}
	return err
}

func (c *crowd) measureRestarts() error {
	return c.addLongest("longest call in a rolling restart", func() error { return c.restartWithPauses(crowdPause) })
}

func (c *crowd) measureIdle() error {
	length, servers := cmp.Or(c.time, usualPace.time), int64(len(c.servers))
	var m meter
	before := m.cpu(c.servers)
	time.Sleep(length)
	now := m.usage(c.servers)
	c.add("memory, mean of the servers", formatMiB(now.residentBytes/servers))
	c.add("share of a core without calls, mean of the servers", fmt.Sprintf("%.1f%%", 100*(now.cpu-before).Seconds()/length.Seconds()/float64(servers)))
	return m.err
}

func (c *crowd) measureKill() error {
	before, err := c.awaitReady()
	if err != nil {
		return err
	}
	return c.addLongest("longest call after a kill of the leader", func() error {
		err := c.stop(before.leader, syscall.SIGKILL)
		time.Sleep(time.Duration(c.crowdClients) * time.Second / time.Duration(c.job.Rate)) // Each client then has made a call.
		return err
	})
}
