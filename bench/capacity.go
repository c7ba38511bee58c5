package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/config"
)

const (
	capacityRowBytes = 1 << 10
	capacityWriters  = 256
	capacityTimeout  = time.Hour
)

// capacity is a single server whose table is on disk.
type capacity struct {
	*deployment
	count int // of the rows
}

// measureCapacity takes the rows through a restart, a backup and a join, and checks that both servers then have them all.
func measureCapacity(t *trial, from *checkout) (cells [][]string, err error) {
	if err := requireSpace(t.data, joinSpaceFactor*t.stateMiB<<20); err != nil {
		return nil, err
	}
	if err := from.build(t.ctx, &from.oarlock, "oarlock", ".", "./cmd/oarlock"); err != nil {
		return nil, err
	}
	d := &deployment{site: site{t, from, goDisk.name}, job: t.steadyJobOf(goDisk.name), servers: make(processes, 1), timeout: capacityTimeout}
	if err := d.prepareOarlock(setup{}, t.shrinkLog, func(c *config.Config) { c.Members = c.Members[:1] }); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	if err := d.start(0); err != nil {
		return nil, err
	}
	c := capacity{d, int(t.stateMiB << 20 / capacityRowBytes)}
	cells = [][]string{{formatMiB(t.stateMiB<<20) + " in " + formatCount(float64(c.count)) + " rows", "time", "peak memory", "peak disk space (÷ rows)"}}
	for _, step := range []struct {
		title string
		do    func(context.Context) error
	}{
		{"clients fill it", c.fill},
		{"a snapshot", c.takeSnapshots},
		{"a start after a kill", c.restart},
		{"a backup", c.backUp},
		{"a member joins", c.addMember},
		{"a state check", c.checkRows},
	} {
		line, err := c.measure(step.title, step.do)
		if err != nil {
			return cells, c.withLogs(fmt.Errorf("%s: %w", step.title, err))
		}
		fmt.Println(line)
		cells = append(cells, line)
	}
	return cells, nil
}

// measure returns the row of a step. Its peaks are those of any one server, and that of memory counts from the server's start.
func (c capacity) measure(title string, do func(context.Context) error) ([]string, error) {
	began, done := time.Now(), make(chan error, 1)
	go func() { done <- c.step(do) }()
	var took time.Duration
	var disk int64
	for took == 0 {
		select {
		case <-time.After(250 * time.Millisecond):
		case err := <-done:
			if err != nil {
				return nil, err
			}
			took = time.Since(began)
		}
		disk = max(disk, stateBytes(c.path("data/1")), stateBytes(c.path("data/2")))
	}
	memory, err := c.peakBytes()
	return []string{title, formatSeconds(took), formatMiB(memory), formatMemory(disk, c.stateMiB<<20)}, err
}

// fill gives each device a random name, so compression gains little.
func (c capacity) fill(ctx context.Context) error {
	var filled atomic.Int64
	return inParallel(capacityWriters, func(int) error {
		name, random := make([]byte, capacityRowBytes), randomBytes()
		for n := int(filled.Add(1)); n <= c.count; n = int(filled.Add(1)) {
			if _, err := random.Read(name); err != nil {
				return err
			}
			for i := range name {
				name[i] &= 0x7f // valid UTF-8
			}
			if _, err := firstFleet.Propose(ctx, c.client, rename{storeKey(n), string(name)}); err != nil {
				return err
			}
		}
		return nil
	})
}

func (c capacity) restart(ctx context.Context) error {
	if err := cmp.Or(c.stop(0, syscall.SIGKILL), c.start(0)); err != nil {
		return err
	}
	return c.checkCount(ctx)
}

func (c capacity) addMember(ctx context.Context) error {
	addresses, err := rivals.FreeAddresses(1)
	if err != nil {
		return err
	}
	if err := cmp.Or(c.config.AddMember(config.Member{ID: 2, Address: addresses[0], Data: "data/2"}), c.config.FormatJoining(2)); err != nil {
		return err
	}
	c.servers = append(c.servers, nil)
	if err := c.start(1); err != nil {
		return err
	}
	if err := retryUntilDone(ctx, func() error { return failed(c.client.ServerStatus(ctx, addresses[0])) }); err != nil {
		return err
	}
	if err := execute(ctx, c.from.oarlock, "member", "add", c.config.Path(), "2", "--timeout", capacityTimeout.String()); err != nil {
		return err
	}
	return failed(c.awaitReady())
}

func (c capacity) checkCount(ctx context.Context) error {
	count, err := growFleet.Propose(ctx, c.client, 0)
	if err == nil && count != c.count {
		err = fmt.Errorf("the table has %d rows instead of %d", count, c.count)
	}
	return err
}

func (c capacity) checkRows(ctx context.Context) error {
	return cmp.Or(c.checkCount(ctx), c.checkStates(ctx))
}
