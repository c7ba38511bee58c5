package smtest

import "fmt"

// confirmationRuns is the number of extra runs that confirm the cause of a failure. Suppose a run differs from the
// reference run in one condition, and fails. The condition need not be the cause, because a nondeterministic state
// machine fails at random. The suite therefore repeats the run with and without the condition.
const confirmationRuns = 3

// attributeFailure finds out whether some condition causes a failure. Its first two arguments run the script with and
// without that condition. If the first always fails and the second always passes, it returns blamed(err). It reports
// inconsistent outcomes as nondeterminism.
func (s *suite) attributeFailure(with func() error, without func() error, blamed func(error) error) error {
	err := with()
	if err == nil || hasRule(err) {
		return err
	}
	for range confirmationRuns {
		if plain := without(); plain != nil {
			return intermittentError(plain)
		}
		if again := with(); again == nil {
			return intermittentError(err)
		}
	}
	return blamed(err)
}

func intermittentError(err error) error {
	return withRule(ruleDeterministic, fmt.Errorf("%w (the failure is intermittent: the machine depends on randomness or on timing)", err))
}

// replay executes the script on a new state machine, configured by set, and compares every step with the reference run.
func (s *suite) replay(set func(*subject)) error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	set(m)
	if m.capturesEveryState {
		if _, err := m.captureState(); err != nil { // Capture the initial state, as the reference run does.
			return err
		}
	}
	if err := m.playRest(0); err != nil {
		return err
	}
	return m.checkRetainedResults()
}

// checkSnapshotEffect checks that taking snapshots does not change behavior. If the reference run took a snapshot after
// each command, this run takes none, and vice versa.
func (s *suite) checkSnapshotEffect() error {
	watched := !s.reference.final.hasHash && !s.options.SnapshotsVary
	other := func() error {
		return s.replay(func(m *subject) { m.skipsPoisoning, m.takesExtraSnapshots = true, !watched })
	}
	same := func() error {
		return s.replay(func(m *subject) { m.skipsPoisoning, m.capturesEveryState = true, watched })
	}
	return s.attributeFailure(other, same, func(err error) error {
		return fmt.Errorf("the machine behaves differently if a snapshot is taken after each command: %w", err)
	})
}

// checkBytes checks the ownership of byte slices. The first run overwrites each command after Apply returns, and
// verifies that the state machine does not modify the results that it has returned. The second run overwrites the
// results too.
func (s *suite) checkBytes() error {
	plain := func() error { return s.replay(func(m *subject) { m.skipsPoisoning = true }) }
	keeping := func() error { return s.replay(func(m *subject) { m.retainsResults = true }) }
	err := s.attributeFailure(keeping, plain, func(err error) error {
		return fmt.Errorf("the machine keeps bytes of Entry.Command after Apply; store a copy instead: %w", err)
	})
	if err != nil {
		return err
	}
	return s.attributeFailure(func() error { return s.replay(func(*subject) {}) }, keeping, func(err error) error {
		return fmt.Errorf("the machine changes or reuses the bytes of a result after it returned them; return a copy: %w", err)
	})
}
