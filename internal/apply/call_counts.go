package apply

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// callCounts keeps replays out of the metrics (design/operations.md#the-applications-metrics). A machine counts every call,
// so the Applier reads its counters where a replay begins and where it ends.
type callCounts struct {
	newFrom  raft.Index // an earlier entry was in the log at the start, or has been executed since
	counting bool       // the last accepted entry is not part of a replay
	commands atomic.Uint64

	total   map[string]wire.CommandUsage // the new calls up to the last reading
	reading map[string]wire.CommandUsage // the machine's counters at that time
	err     error                        // why a reading has failed; Usage reports it once
}

// switchCounting begins or ends a replay. Only a failure of the pending commands is an error.
func (a *Applier) switchCounting() error {
	if len(a.entries) > 0 {
		if err := a.flushBatch(); err != nil {
			return err
		}
	}
	if a.Commands() > 0 && a.Reports() {
		_, err := a.readUsage()
		a.calls.err = cmp.Or(a.calls.err, err)
	}
	a.calls.counting = !a.calls.counting
	return nil
}

// Usage returns the counters of a machine that Reports, without the calls of replays.
func (a *Applier) Usage() (wire.Usage, error) {
	if err := a.calls.err; err != nil {
		a.calls.err = nil
		return wire.Usage{}, err
	}
	return a.readUsage()
}

func (a *Applier) readUsage() (_ wire.Usage, err error) {
	defer panics.Recover(func() string { return "report the application's metrics" }, &err)
	usage, err := a.machine.(Reporter).Usage()
	if err != nil {
		return usage, err
	}
	c := &a.calls
	if c.total == nil {
		c.total, c.reading = make(map[string]wire.CommandUsage), make(map[string]wire.CommandUsage)
	}
	growth := func(now, before uint64) uint64 { return now - min(now, before) }
	usage.Commands = slices.Clone(usage.Commands)
	for i, now := range usage.Commands {
		sum, before := c.total[now.Name], c.reading[now.Name]
		sum.Name = now.Name
		if c.counting {
			sum.Executed += growth(now.Executed, before.Executed)
			sum.Refused += growth(now.Refused, before.Refused)
			sum.Nanos += growth(now.Nanos, before.Nanos)
		}
		c.total[now.Name], c.reading[now.Name], usage.Commands[i] = sum, now, sum
	}
	return usage, nil
}

// NewCommands is like Commands, without replays. It is safe for concurrent use.
func (a *Applier) NewCommands() uint64 { return a.calls.commands.Load() }
