package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"
)

// pace holds the durations of a table's turns.
type pace struct {
	lead time.Duration // the clients run this long before the measurement begins
	turn time.Duration // the measured part
	time time.Duration // a row lasts this long for each of its systems

	roundsMin int // with the default time, a row lasts until it has these
}

func (p pace) warmUp() time.Duration { return min(p.time/5, 2*time.Second) }

var usualPace = pace{lead: 24 * time.Millisecond, turn: 100 * time.Millisecond, time: 5 * time.Second}

// settleTimeMax limits the wait for a system's background work. The column "others" shows what runs beyond it.
const settleTimeMax = 3 * time.Second

// cluster is a running system.
type cluster struct {
	system  system
	worker  *process  // makes the calls
	servers processes // its other processes, if any
	members processes // those of servers that are workers too, and so report whether their member has failed
	call    string    // of the current row
	polls   bool      // it is busy even without calls, so it is suspended between its turns

	account
}

// account holds what was measured in the turns of a cluster.
type account struct {
	turns      []turn
	used       usage
	serverWork work          // of the processes other than the worker
	ran        time.Duration // elapsed time with calls
	deferred   time.Duration // the part of used.cpu that came after the last call of a turn
	others     time.Duration // CPU time of the resting clusters during these turns
}

func (c *cluster) processes() processes { return append(processes{c.worker}, c.servers...) }

// result holds the turns of one row by system. Turns with the same index belong to the same round.
type result struct {
	name, title string
	turns       map[string][]turn
	peakBytes   map[string]int64 // of a follower, in the last of the rows that share their systems
}

// measure starts the systems of a table, and lets them take turns in each of some rows, which have one load.
func (t *trial) measure(of table, rows []row) (results []result, err error) {
	var clusters []*cluster
	for _, r := range rows {
		p := cmp.Or(of.pace, usualPace)
		p.turn, p.time = cmp.Or(t.turn, p.turn), cmp.Or(t.time, r.time, p.time)
		for i, s := range of.systems {
			if i == len(clusters) {
				clusters = append(clusters, &cluster{system: s})
				err = s.start(site{t, cmp.Or(s.from, t.own), s.name}, clusters[i], r.load)
			}
			if err == nil {
				err = t.warmUp(clusters[i], r.call, p)
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", s.name, err)
			}
		}
		measured, err := t.measureRow(clusters, r, p)
		if err != nil {
			return nil, err
		}
		results = append(results, measured)
	}
	var m meter
	if of.showsMemory {
		peaks := map[string]int64{}
		for _, c := range clusters {
			peaks[c.system.name] = m.usage(c.servers[:1]).peakBytes
		}
		results[len(results)-1].peakBytes = peaks
	}
	for _, c := range clusters {
		if err := errors.Join(m.err, c.signalIfPolling(syscall.SIGCONT), c.worker.finish()); err != nil {
			return nil, err
		}
		if err := inParallel(len(c.members), func(i int) error { return c.members[i].finish() }); err != nil {
			return nil, err
		}
	}
	return results, nil
}

func (t *trial) warmUp(c *cluster, call string, p pace) error {
	c.call = call
	err := t.takeTurn(c, pace{lead: p.lead, turn: p.warmUp()})
	c.account = account{}
	return err
}

func (t *trial) measureRow(clusters []*cluster, r row, p pace) (result, error) {
	out := result{name: r.name, title: r.title, turns: map[string][]turn{}}
	length := p.time * time.Duration(len(clusters))
	rounds := func() error { return t.takeRounds(clusters, p, length) }
	if err := t.profile(length, r.call, func() error { return t.countServerWork(clusters, rounds) }); err != nil {
		return out, err
	}
	for _, c := range clusters {
		out.turns[c.system.name] = c.turns
	}
	fmt.Println(textTable(costCells(out.title, clusters)))
	return out, nil
}

func (t *trial) takeRounds(clusters []*cluster, p pace, length time.Duration) error {
	began, rounds := time.Now(), 1
	if t.time == 0 {
		rounds = max(p.roundsMin, 1)
	}
	for round := 0; round < rounds || time.Since(began) < length; round++ {
		for _, c := range inOrder(clusters, round) {
			if err := t.takeTurn(c, p); err != nil {
				return fmt.Errorf("%s: %w", c.system.name, err)
			}
		}
	}
	return nil
}

// inOrder returns the order of a round. It rotates, and changes direction after each full rotation, so that a system
// does not always follow the same other one.
func inOrder[T any](all []T, round int) []T {
	order := slices.Concat(all[round%len(all):], all[:round%len(all)])
	if round/len(all)%2 == 1 {
		slices.Reverse(order)
	}
	return order
}

// takeTurn runs the clients of a cluster once, and then waits until the cluster has finished its background work.
func (t *trial) takeTurn(c *cluster, p pace) error {
	own := c.processes()
	resting := slices.DeleteFunc(slices.Clone(t.running), func(p *process) bool { return slices.Contains(own, p) })
	var m meter
	before, restingBefore, began := m.usage(own), m.cpu(resting), time.Now()
	if err := c.signalIfPolling(syscall.SIGCONT); err != nil {
		return err
	}
	done, err := c.worker.requestTurn(p, c.call)
	if err = cmp.Or(err, c.signalIfPolling(syscall.SIGSTOP)); err != nil {
		return err
	}
	c.ran += time.Since(began)
	c.others += m.cpu(resting) - restingBefore
	atLastCall := m.cpu(own)
	m.settle(own, p.lead/3, settleTimeMax)
	after := m.usage(own)
	c.deferred += after.cpu - atLastCall
	c.used.add(before, after)
	done.cpu = after.cpu - before.cpu
	c.turns = append(c.turns, done)
	return m.err
}

func (c *cluster) signalIfPolling(s syscall.Signal) (err error) {
	if c.polls {
		for _, p := range c.processes() {
			err = errors.Join(err, p.command.Process.Signal(s))
		}
	}
	return err
}
