package smtest

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
)

// checkReferenceRun runs the script once and records the outcome, with which all other runs are compared. It then runs
// the script again, followed by additional damaged commands.
func (s *suite) checkReferenceRun() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	m.skipsPoisoning, m.capturesEveryState = true, true
	if s.emptyState, err = m.captureState(); err != nil {
		return err
	}
	if s.reference, err = m.play(s.script, nil); err != nil {
		return err
	}
	if err := m.checkIndexes(); err != nil {
		return err
	}
	if s.problems, err = m.problems(); err != nil || len(s.damagedSteps) == 0 {
		return err
	}
	return s.executeDamagedCommands()
}

// checkIndexes fails if the function of a model's index has panicked, or depends on more than its row.
func (m *subject) checkIndexes() error {
	model, ok := m.machine.(interface {
		tableHasher // Any other state machine may have a CheckIndexes of its own.
		CheckIndexes() error
	})
	if !ok {
		return nil
	}
	var fault error
	err := catchPanic("CheckIndexes", func() { fault = model.CheckIndexes() })
	return withRule("an index has the keys of all rows", errors.Join(err, fault))
}

// checkDeterminism runs the script on a second state machine, and reports the first command after which the two differ.
// This finds dependencies on map order, clocks, randomness and shared variables.
func (s *suite) checkDeterminism() error {
	two, err := s.newSubject()
	if err != nil {
		return err
	}
	defer two.close()
	two.skipsPoisoning, two.capturesEveryState = true, true
	second, err := two.captureState()
	if err != nil {
		return err
	}
	if err := s.emptyState.compare(second, "two new machines differ (do they share a variable, or use the clock?)"); err != nil {
		return err
	}
	return two.playRest(0)
}

// checkEffect checks that the script changes the state. Otherwise the other checks could not find anything.
func (s *suite) checkEffect() error {
	first, ok := s.emptyState.fingerprint()
	if !ok {
		return nil
	}
	for _, st := range s.reference.states {
		if sum, _ := st.fingerprint(); sum != first {
			return nil
		}
	}
	m, err := s.newSubjectAfter(0)
	if err != nil {
		return err
	}
	defer m.close()
	before, err := m.snapshot()
	if isSnapshotRefused(err) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := m.playRest(0); err != nil {
		return err
	}
	after, err := m.snapshot()
	if err == nil && bytes.Equal(before, after) {
		err = fmt.Errorf("none of %s changed the state, so the machine probably rejected them all; provide Options.Command or Options.Examples that the machine "+
			"accepts as valid",
			formatCount(len(s.script), "command"))
	}
	return err
}

// checkHash checks that StateHash changes with the state. A constant hash would hide every difference.
func (s *suite) checkHash() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	first, err := m.captureState()
	if err != nil || !first.hasHash {
		return err
	}
	before, err := m.snapshot()
	if isSnapshotRefused(err) {
		return s.findHashBlindSpot()
	}
	if err != nil {
		return err
	}
	for _, st := range s.reference.states {
		if st.hash != first.hash {
			return s.findHashBlindSpot()
		}
	}
	if err := m.playRest(0); err != nil {
		return err
	}
	after, err := m.snapshot()
	if err == nil && len(before) != len(after) {
		return fmt.Errorf("StateHash stayed at %016x through all %d commands, although the state changed (its snapshot went from %d to %d bytes)", first.hash, len(s.script), len(before), len(after))
	}
	return err
}

// findHashBlindSpot looks for a command that changes the snapshot but not the hash. That breaks no rule, but the suite
// cannot detect differences in the part of the state that the hash omits. The search is skipped for state machines
// whose snapshots of equal states differ.
func (s *suite) findHashBlindSpot() error {
	one, err := s.newSubject()
	if err != nil {
		return err
	}
	defer one.close()
	two, err := s.newSubject()
	if err != nil {
		return err
	}
	defer two.close()
	var before []byte
	blind := ""
	for i, st := range s.script {
		var streams [2][]byte
		for k, m := range []*subject{one, two} {
			if _, err := m.play(s.script[i:i+1], nil); err != nil {
				return err
			}
			if streams[k], err = m.snapshot(); isSnapshotRefused(err) {
				return nil
			}
			if err != nil {
				return err
			}
		}
		if !bytes.Equal(streams[0], streams[1]) {
			return nil
		}
		if blind == "" && i > 0 && s.reference.states[i].hash == s.reference.states[i-1].hash && !bytes.Equal(before, streams[0]) {
			blind = fmt.Sprintf("the part of the state that StateHash leaves out: %s changed the snapshot, but not StateHash", st)
		}
		before = streams[0]
	}
	s.hashBlindSpot = blind
	return nil
}

// checkQuery runs queries in the middle of the script. The queries must not affect the rest of the run.
func (s *suite) checkQuery() error {
	half := s.failurePointOr("query", len(s.script)/2)
	return s.recordFailurePoint("query", half, half, s.queryAfter(half))
}

func (s *suite) queryAfter(half int) error {
	one, err := s.newSubjectAfter(half)
	if err != nil {
		return err
	}
	defer one.close()
	two, err := s.newSubjectAfter(half)
	if err != nil {
		return err
	}
	defer two.close()
	before, err := one.captureState()
	if err != nil {
		return err
	}
	for _, q := range s.queries {
		s.recordCall("Query of " + machinetest.Shown(q))
		a, aFailed, err := one.query(q)
		if err != nil {
			return err
		}
		b, bFailed, err := two.query(q)
		if err != nil {
			return err
		}
		if aFailed != bFailed || string(a) != string(b) {
			return fmt.Errorf("two machines in the same state answer the query %s differently: %s (error: %t) and %s (error: %t)", machinetest.Shown(q), machinetest.Shown(a), aFailed, machinetest.Shown(b), bFailed)
		}
		after, err := one.captureState()
		if err != nil {
			return err
		}
		if err := before.compare(after, "the query %s changed the state", machinetest.Shown(q)); err != nil {
			return err
		}
	}
	if err := one.playRest(half); err != nil {
		return fmt.Errorf("commands behave differently after queries: %w", err)
	}
	return s.queryAndKeep(half)
}

// queryAndKeep retains the answers to some queries, and checks that the state machine does not modify them later.
func (s *suite) queryAndKeep(at int) error {
	m, err := s.newSubjectAfter(at)
	if err != nil {
		return err
	}
	defer m.close()
	m.retainsResults = true
	for _, q := range s.queries[:50] {
		if _, _, err := m.query(q); err != nil {
			return err
		}
	}
	if err := m.playRest(at); err != nil {
		return err
	}
	return m.checkRetainedResults()
}

// newSubjectAfter returns a new state machine that has executed the first n steps.
func (s *suite) newSubjectAfter(n int) (*subject, error) {
	m, err := s.newSubject()
	if err != nil {
		return nil, err
	}
	if _, err := m.play(s.script[:n], &s.reference); err != nil {
		m.close()
		return nil, err
	}
	return m, nil
}

// checkSchedule stops at several points of the script, and fires timers until none is left. A periodic timer may fire
// forever, but its time must advance.
func (s *suite) checkSchedule() error {
	var waiting []int
	for i, st := range s.reference.states {
		if st.hasDue {
			waiting = append(waiting, i+1)
		}
	}
	for i := range min(5, len(waiting)) {
		if err := s.drainTimers(waiting[len(waiting)*i/5]); err != nil {
			return err
		}
	}
	return nil
}

func (s *suite) drainTimers(at int) error {
	one, err := s.newSubjectAfter(at)
	if err != nil {
		return err
	}
	defer one.close()
	two, err := s.newSubjectAfter(at)
	if err != nil {
		return err
	}
	defer two.close()
	index := s.indexAfter(at)
	for range 1000 {
		due, ok, err := one.nextDue()
		if err != nil || !ok {
			return err
		}
		if again, _, err := one.nextDue(); err != nil || again != due {
			return errors.Join(err, fmt.Errorf("NextDue returned %d and then %d, although nothing was executed between the two calls", due, again))
		}
		index++
		var states [2]state
		for i, m := range []*subject{one, two} {
			if err := m.expire(m.machine.(statemachine.Scheduled), index, due); err != nil {
				return err
			}
			if states[i], err = m.captureState(); err != nil {
				return err
			}
		}
		if err := states[0].compare(states[1], "after Expire at index %d, time %d", index, due); err != nil {
			return err
		}
	}
	return nil
}

// checkConcurrentQuery runs queries on several goroutines while commands are executed and snapshots are taken. Data
// races that do not change a result are found only with the race detector.
func (s *suite) checkConcurrentQuery() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	if apply.ViewerOf(m.machine) != nil {
		return s.checkViews()
	}
	if _, ok := m.machine.(statemachine.ConcurrentQuerier); !ok || s.options.Inline {
		return nil
	}
	queries := s.queries[:100]
	var stop atomic.Bool
	var group sync.WaitGroup
	failed := make([]error, 3)
	started := make(chan struct{}, len(failed))
	for i := range failed {
		group.Go(func() {
			var once sync.Once
			start := func() { once.Do(func() { started <- struct{}{} }) }
			defer start()
			var err error
			failed[i] = goexitError("Query concurrent with Apply")
			for n := i; !stop.Load() && err == nil; n++ {
				_, _, err = m.query(queries[n%len(queries)])
				start()
			}
			failed[i] = err
		})
	}
	for range failed {
		<-started
	}
	played := m.playRest(0)
	stop.Store(true)
	group.Wait()
	if err := errors.Join(append(failed, played)...); err != nil {
		return err
	}
	plain, err := s.newSubjectAfter(len(s.script))
	if err != nil {
		return err
	}
	defer plain.close()
	for _, q := range queries {
		a, aFailed, err := m.query(q)
		if err != nil {
			return err
		}
		b, bFailed, err := plain.query(q)
		if err != nil {
			return err
		}
		if aFailed != bFailed || string(a) != string(b) {
			return fmt.Errorf("after concurrent queries, the query %s returns %s; without them, it returns %s", machinetest.Shown(q), machinetest.Shown(a), machinetest.Shown(b))
		}
	}
	return nil
}

// queryStats counts the queries of a suite and their successes. A state machine may answer a query with an error. But
// if every query fails, no answer depends on the state, and comparing the answers proves nothing.
type queryStats struct {
	mu               sync.Mutex
	total, succeeded int
	lastErr          error
}

func (a *queryStats) record(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.total++
	if err == nil {
		a.succeeded++
	} else {
		a.lastErr = err
	}
}

func (a *queryStats) uncheckedNote() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.total == 0 || a.succeeded > 0 {
		return ""
	}
	return machinetest.Unanswered(a.lastErr)
}
