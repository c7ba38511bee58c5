package archive

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// problems tracks the tasks of an archiver that are failing.
type problems struct {
	options Options

	mu        sync.Mutex
	failing   map[string]*failure // by task
	confirmed bool
}

type failure struct {
	since, logged time.Time
	reported      error // the error passed to Options.Problem; nil until the failure is reported
}

// logAgainInterval is how often an ongoing failure is logged again.
const logAgainInterval = time.Minute

func newProblems(o Options) *problems { return &problems{options: o, failing: map[string]*failure{}} }

// note records the outcome of one attempt at a task. task is a verb phrase, which follows "cannot" in messages.
func (p *problems) note(task string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f, now := p.failing[task], time.Now()
	switch {
	case err == nil && f == nil:
		return
	case err == nil:
		p.options.Logger.Info("the archiver has recovered", "task", task)
		delete(p.failing, task)
		if f.reported != nil {
			p.report()
		}
		return
	case f == nil:
		f = &failure{since: now}
		p.failing[task] = f
	}
	if f.logged.IsZero() || now.Sub(f.logged) >= logAgainInterval {
		f.logged = now
		p.options.Logger.Warn("the archiver cannot "+task+"; it will try again", "error", err)
	}
	if f.reported == nil && now.Sub(f.since) >= problemIntervals*p.options.Interval {
		f.reported = fmt.Errorf("the archiver cannot %s: %w", task, err)
		p.report()
	}
}

// gapProblem is the problem key used while a gap in the log prevents restoring the newest entries.
const gapProblem = "gap"

// set reports a problem immediately, or clears it if err is nil. name is only a key, and does not appear in messages.
func (p *problems) set(name string, err error) (changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.failing[name]
	switch {
	case err == nil && old == nil, err != nil && old != nil && old.reported.Error() == err.Error():
		return false
	case err == nil:
		delete(p.failing, name)
	default:
		p.failing[name] = &failure{reported: err}
		p.options.Logger.Error(err.Error())
	}
	p.report()
	return true
}

// confirm is called after entries were stored. Its first call reports the current problems, even if there are none, so
// that the caller of Run clears any problem from an earlier Run.
func (p *problems) confirm() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.confirmed {
		p.confirmed = true
		p.report()
	}
}

func (p *problems) clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.failing)
	p.report()
}

func (p *problems) report() {
	if p.options.Problem == nil {
		return
	}
	var all error
	for _, name := range slices.Sorted(maps.Keys(p.failing)) {
		if reported := p.failing[name].reported; all == nil {
			all = reported
		} else if reported != nil {
			all = fmt.Errorf("%w; %w", all, reported)
		}
	}
	p.options.Problem(all)
}
