//go:build cgo

package main

import (
	"io"
	"log/slog"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/statemachine"
)

// resultCheckingHost wraps a state machine, and compares the results of replayed commands with their results before the restart.
type resultCheckingHost struct {
	host
	check      *apply.ResultCheck
	logHandler func() slog.Handler
}

// withResultCheck wraps h in a resultCheckingHost if replayed commands must return the same results. If check is nil, it
// returns h.
func (s *serverBinding) withResultCheck(h host, features machineFeatures, check *apply.ResultCheck) host {
	if check == nil || !features.resultsRepeat || features.durable {
		return h
	}
	checking := resultCheckingHost{h, check, s.logHandler}
	if features.pulled || !features.snapshots { // In pull mode, the program has asked for the stop by name.
		return checking
	}
	return &startProvingHost{resultCheckingHost: checking}
}

func (c resultCheckingHost) apply(entries []statemachine.Entry, results [][]byte) (int, error) {
	n, err := c.host.apply(entries, results)
	if err != nil {
		return 0, err
	}
	warning, err := c.check.Compare(entries[:n], results[:n])
	if warning != "" {
		slog.New(c.logHandler()).Warn(warning)
	}
	return n, err
}

func (c resultCheckingHost) restore(snapshot io.Reader) error {
	c.check.Restoring()
	return c.host.restore(snapshot)
}

// startProvingHost also shows the check a snapshot of the state at the start. It uses the server's own snapshot if that comes
// before the first change, because a state machine never has two open snapshots.
type startProvingHost struct {
	resultCheckingHost
	version uint64 // the version that was announced last, or 0
}

func (p *startProvingHost) prepare() (statemachine.Snapshot, error) {
	return p.prepareWatched(p.check.TakeStart())
}

func (p *startProvingHost) prepareWatched(isStart bool) (statemachine.Snapshot, error) {
	s, err := p.host.prepare()
	if err != nil {
		return nil, err
	}
	return p.check.Watch(s, isStart), nil
}

// beforeChange takes the snapshot of the start, unless the server has done that. A failure only leaves the start unproved:
// the server's own snapshots meet the same error, and report it.
func (p *startProvingHost) beforeChange() {
	if !p.check.TakeStart() {
		return
	}
	if s, err := p.prepareWatched(true); err == nil {
		_, _ = s.WriteTo(io.Discard)
		_ = s.Close()
	}
}

func (p *startProvingHost) apply(entries []statemachine.Entry, results [][]byte) (int, error) {
	p.beforeChange()
	return p.resultCheckingHost.apply(entries, results)
}

func (p *startProvingHost) restore(snapshot io.Reader) error {
	p.beforeChange()
	return p.check.WatchRestore(snapshot, p.resultCheckingHost.restore)
}

func (p *startProvingHost) expire(index uint64, nanos int64) error {
	p.beforeChange()
	return p.host.expire(index, nanos)
}

func (p *startProvingHost) migrate(to uint64, entry statemachine.Entry) error {
	p.beforeChange()
	return p.host.migrate(to, entry)
}

func (p *startProvingHost) changeSchema(next []string) error {
	p.beforeChange()
	return p.host.changeSchema(next)
}

// setVersion counts another version as a change, because the format of snapshots may depend on it.
func (p *startProvingHost) setVersion(active uint64) error {
	if p.version != 0 && p.version != active {
		p.beforeChange()
	}
	p.version = active
	return p.host.setVersion(active)
}
