package replica

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// panicCheck reports the commands and timers that a layer has undone after a runtime error, and makes sure that no other
// build has completed them (design/transactions.md#panics).
type panicCheck struct {
	r     *Replica
	count uint64     // the panics that were reported
	last  raft.Index // the entry of the last of them

	dismissed               raft.Index
	isListed, isDoubtListed bool

	checked    raft.Index // the latest check that has hashed the state
	askAt      time.Duration
	quietUntil time.Duration // keeps a stream of panics from causing a stream of checks
}

// panicLogGap is the time between two stacks of one bug in the log, for all groups of a server.
const panicLogGap = time.Minute

// errUndonePanic names no group and no place, so that the status shows the panics of all shards once.
var errUndonePanic = errors.New("a command or timer has hit a bug in the application, and was undone; the log has the stack; " +
	"correct it as \"A bug in a command\" in docs/go/tables.md says; `oarlock verify --dismiss` ends this report")

func (p *panicCheck) turn(now time.Duration) {
	r := p.r
	found := r.applier.UndonePanics()
	if found.Count == 0 {
		return
	}
	if found.Count != p.count {
		for _, bug := range found.Bugs {
			if bug.Index > p.last && r.shared.panicLog.allows(bug.Place, now) {
				r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("entry %d was undone: %w", bug.Index, bug.Err)})
			}
		}
		p.count, p.last = found.Count, found.Last
		if !p.isListed && found.Last > p.dismissed {
			p.list(errUndonePanic)
		}
	}
	if isInDoubt := p.isInDoubt(); isInDoubt != p.isDoubtListed {
		p.isDoubtListed = isInDoubt
		r.replay.early.recordFirstStart() // A restart must not put this build's own entries in doubt.
		r.checks.reportProblem("replayed panics", p.problem())
	}
	if now >= p.deadline() {
		p.askAt = now + checkResendMax
		r.checks.askForCheckNow()
	}
}

func (p *panicCheck) list(problem error) {
	p.isListed = problem != nil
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

// deadline returns when the replica asks for the check that must follow a panic. It shows whether all servers have had it.
func (p *panicCheck) deadline() time.Duration {
	r := p.r
	if !r.replay.enabled || r.applier.UndonePanics().Last <= p.checked || !r.replay.early.hasCaughtUp() {
		return raft.Never
	}
	return max(p.askAt, p.quietUntil)
}

// conclude follows a check in which this replica has hashed its state.
func (p *panicCheck) conclude(index raft.Index) {
	r := p.r
	if index <= p.checked {
		return
	}
	p.checked, p.askAt = index, 0
	if p.count > 0 {
		p.quietUntil = r.now + max(r.group.CheckInterval, time.Duration(hashPauseFactors[hashForCheck])*r.hashes.cost)
	}
}

func (p *panicCheck) dismiss(index raft.Index) {
	p.dismissed = max(p.dismissed, index)
	if p.isListed {
		p.list(nil)
	}
}

// isInDoubt reports whether the comparison with the previous build has ended without covering a panic in the replay. That
// build may have completed and acknowledged the command.
func (p *panicCheck) isInDoubt() bool {
	r := p.r
	return r.replay.peers.stage == peersMissing && r.applier.UndonePanics().LastReplayed > r.replay.agreed
}

// problem returns why a rollout must stop, or nil.
func (p *panicCheck) problem() error {
	if !p.isInDoubt() {
		return nil
	}
	return fmt.Errorf("this program has hit a bug in entry %d of the log, and has undone it; the previous program may have completed "+
		"that entry, and neither a stored hash nor another server shows that it has not; start the previous program on every server; %s",
		p.r.applier.UndonePanics().LastReplayed, dismissAdvice)
}
