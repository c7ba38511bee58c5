package replica

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// panicReports reports the commands and timers that a layer has undone after a runtime error (design/tables.md#panics).
type panicReports struct {
	basePart
	count     uint64     // the panics that were reported
	last      raft.Index // the entry of the last of them
	dismissed raft.Index
}

// panicLogGap is the time between two stacks of one bug in the log, for all groups of a server.
const panicLogGap = time.Minute

// errUndonePanic names no group and no place, so that the status shows the panics of all shards once.
var errUndonePanic = errors.New("a command or timer has hit a bug in the application, and was undone; the log has the stack; " +
	"correct it as \"A bug in a command\" in docs/go/tables.md says; `oarlock verify --dismiss` ends this report")

func (p *panicReports) turn(now time.Duration) {
	r := p.r
	found := r.applier.UndonePanics()
	if found.Count == p.count {
		return
	}
	for _, bug := range found.Bugs {
		if bug.Index > p.last && r.shared.panicLog.allows(bug.Place, now) {
			r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("entry %d was undone: %w", bug.Index, bug.Err)})
		}
	}
	p.count, p.last = found.Count, found.Last
	if found.Last > p.dismissed {
		p.list(errUndonePanic)
	}
}

func (p *panicReports) dismiss(index raft.Index) {
	p.dismissed = max(p.dismissed, index)
	p.list(nil)
}

func (p *panicReports) list(problem error) {
	p.r.setProblem(fmt.Sprintf("panics in group %d", p.r.group.ID), problem)
}

// panicLog limits the stacks that a server logs. It grows only with the places in the application's code.
type panicLog struct {
	mu     sync.Mutex
	nextAt map[string]time.Duration
}

// allows reports whether the server may log a panic at a place now, and if so, starts the next pause.
func (l *panicLog) allows(place string, now time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now < l.nextAt[place] {
		return false
	}
	if l.nextAt == nil {
		l.nextAt = map[string]time.Duration{}
	}
	l.nextAt[place] = now + panicLogGap
	return true
}
