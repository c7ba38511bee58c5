package smtest

import "fmt"

// A run of the script that differs from the first one in one thing, and comes to another end, does not say that this thing is to
// blame: a machine that leaves something to chance does so too, now and then. So before anything is blamed, runs with it and runs
// without it are made again.
const confirmationRuns = 3

// attributeFailure returns an error of the runs with something as blamed, if they fail each time and those without it never do. Otherwise
// the same commands do not always give the same.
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

// replay executes the script with a new machine that is set up by set, and compares all of it with the first run.
func (s *suite) replay(set func(*subject)) error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	set(m)
	if m.capturesEveryState {
		if _, err := m.captureState(); err != nil { // as the first runs do, which are to see new machines
			return err
		}
	}
	if err := m.playRest(0); err != nil {
		return err
	}
	return m.checkRetainedResults()
}

// checkSnapshotEffect runs the script once more: without snapshots if the first runs have taken one after each command, and with
// one after each command if they have not.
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

// checkBytes overwrites commands as soon as they are no longer lent, and results as soon as they are given. In a run
// before that it lets results alone, and looks whether the machine does, too.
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
