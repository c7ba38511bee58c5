package smtest

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// restoreDamaged takes a snapshot after each damaged command, restores it into a new state machine, and executes the
// command again on both. Damaged commands often contain data that a snapshot format cannot represent, such as invalid
// UTF-8. After a failure, the script is extended up to the failing command.
func (s *suite) restoreDamaged() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	if m.durable != nil {
		return nil // Creating a new storage for each command would be too slow.
	}
	all, until := slices.Concat(s.script, s.damagedSteps), time.Now().Add(s.options.Timeout/4)
	for i := range all {
		st := all[i]
		st.number, st.entry.Index = i, uint64(4+4*i) // Leave index gaps for a clock entry and for the repeated command.
		if _, err = m.apply(st); err == nil {
			_, err = m.expireIfDue(st)
		}
		if err == nil && st.damage != "" && time.Now().Before(until) {
			err = s.restoreAndRepeat(m, st)
		}
		if err != nil {
			s.script, s.failedAt = all[:i+1], failurePoint{part: "damaged"}
			return all[i].wrapError(fmt.Errorf("after executing %s, restoring a snapshot and executing the command again: %w", all[i], err))
		}
	}
	return nil
}

// restoreAndRepeat restores a new state machine from a snapshot of m, whose last step was st. It then executes st again
// on both, and compares them.
func (s *suite) restoreAndRepeat(m *subject, st step) error {
	stream, err := m.snapshot()
	if isSnapshotRefused(err) {
		return nil
	}
	if err != nil {
		return err
	}
	restored, err := s.newSubject()
	if err != nil {
		return err
	}
	defer restored.close()
	failed, err := restored.restore(bytes.NewReader(stream), st.clockIndex(), nil)
	if err = errors.Join(err, failed); err != nil {
		return err
	}
	st.entry.Index += 2
	restored.now = m.now
	var results [2][]byte
	var states [2]state
	for i, of := range []*subject{m, restored} {
		if results[i], err = of.apply(st); err != nil {
			return err
		}
		if states[i], err = of.captureState(); err != nil {
			return err
		}
	}
	if !bytes.Equal(results[0], results[1]) {
		return st.divergenceError(fmt.Errorf("its result is %s, but in a run without the restore it is %s", parts.Shown(results[1]), parts.Shown(results[0])), states[0], states[1])
	}
	return states[0].compare(states[1], "restoring the snapshot leads to a different state")
}
