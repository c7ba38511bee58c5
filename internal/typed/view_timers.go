package typed

import (
	"slices"
	"sync"
	"sync/atomic"
)

// A timerPast has the timers of a View. A query can only call Due, so the map needs no copy: each write records the value
// that it replaces.
type timerPast struct {
	among   *timerPasts
	current map[string]int64
	before  map[string]timerValue // the timers that differ from current
}

type timerValue struct {
	due    int64
	exists bool
}

// timerPasts has the open pasts of a timerQueue.
type timerPasts struct {
	count atomic.Int64 // len(open), so that a write without a view takes no lock
	mu    sync.Mutex   // guards open, the pasts, and the queue's map while count is not zero
	open  []*timerPast
}

func (q *timerQueue) openPast() *timerPast {
	p := &timerPast{among: &q.pasts, current: q.due}
	q.pasts.mu.Lock()
	defer q.pasts.mu.Unlock()
	q.pasts.open = append(q.pasts.open, p)
	q.pasts.count.Add(1)
	return p
}

func (p *timerPast) close() {
	p.among.mu.Lock()
	defer p.among.mu.Unlock()
	p.among.open = slices.DeleteFunc(p.among.open, func(other *timerPast) bool { return other == p })
	p.among.count.Add(-1)
}

func (p *timerPast) due(key string) (due int64, ok bool) {
	p.among.mu.Lock()
	defer p.among.mu.Unlock()
	if old, differs := p.before[key]; differs {
		return old.due, old.exists
	}
	due, ok = p.current[key]
	return due, ok
}

// record precedes a change of a timer.
func (p *timerPast) record(key string, from, to timerValue) {
	switch old, differs := p.before[key]; {
	case differs && old == to: // Otherwise a long query would keep every timer that has come and gone.
		delete(p.before, key)
	case !differs && from != to:
		if p.before == nil {
			p.before = map[string]timerValue{}
		}
		p.before[key] = from
	}
}

// write is the only way to change a timer.
func (q *timerQueue) write(key string, to timerValue) {
	if q.past != nil {
		panic("oarlock: timers can be changed only in a command, a timer's function or a migration")
	}
	if q.pasts.count.Load() > 0 {
		q.pasts.mu.Lock()
		defer q.pasts.mu.Unlock()
		due, exists := q.due[key]
		for _, p := range q.pasts.open {
			p.record(key, timerValue{due, exists}, to)
		}
	}
	if !to.exists {
		delete(q.due, key)
		return
	}
	if q.due == nil {
		q.due = map[string]int64{}
	}
	q.due[key] = to.due
}
