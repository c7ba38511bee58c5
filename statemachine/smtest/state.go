package smtest

import (
	"bytes"
	"fmt"
	"hash/fnv"
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
)

// state holds the values on which two state machines must agree. That is the next timer, and one of the following:
// StateHash if it is implemented, else the snapshot's bytes, or the answers to queries if snapshots may vary.
type state struct {
	hash            uint64
	hasHash         bool
	hidden          apply.HiddenHashes // comparable only within one program
	snapshot        []byte
	snapshotHash    uint64 // the hash of a snapshot, used where keeping its bytes would take too much memory
	hasSnapshotHash bool

	answers []string // the answers to a fixed list of queries

	snapshotErr error // the error of a refused snapshot, in which case the state is unknown

	due    int64
	hasDue bool
}

func (m *subject) captureState() (state, error) {
	s, err := m.stepState()
	switch {
	case err != nil || s.hasHash:
	case m.suite.options.SnapshotsVary:
		s.answers, err = m.queryAnswers()
	default:
		if s.snapshot, err = m.snapshot(); isSnapshotRefused(err) {
			s.snapshotErr, err = err, nil
		}
	}
	return s, err
}

// finalState is like captureState, but treats a refused snapshot as an error, because the snapshot cannot be retried
// after a later command.
func (m *subject) finalState() (state, error) {
	s, err := m.captureState()
	if err == nil {
		err = s.snapshotErr
	}
	return s, err
}

// comparisonQueries is the number of queries that are used to compare states if neither hashes nor snapshots can be
// compared.
const comparisonQueries = 40

func (m *subject) queryAnswers() ([]string, error) {
	o := m.suite.options
	if o.Query == nil && o.QueryExamples == nil {
		return nil, nil
	}
	var all []string
	for _, q := range m.suite.queries[:comparisonQueries] {
		result, failed, err := m.query(q)
		if err != nil {
			return nil, err
		}
		all = append(all, fmt.Sprintf("%s (error: %t) to the query %s", machinetest.Shown(result), failed, machinetest.Shown(q)))
	}
	return all, nil
}

// stepState returns the state that is compared after every command. Without StateHash, that is normally just the next
// timer. A snapshot's hash is added in the runs that must locate the first difference.
func (m *subject) stepState() (s state, err error) {
	if hasher, ok := m.machine.(statemachine.Hasher); ok {
		m.suite.recordCall("StateHash")
		s.hasHash = true
		if err := catchPanic("StateHash", func() { s.hash = hasher.StateHash() }); err != nil {
			return s, err
		}
		if model, ok := m.machine.(apply.HiddenHasher); ok {
			s.hidden = model.HiddenHashes()
		}
	}
	if m.takesExtraSnapshots {
		if _, err := m.snapshot(); err != nil && !isSnapshotRefused(err) {
			return s, err
		}
	}
	if !s.hasHash && (m.capturesEveryState || m.suite.comparesEveryStep) && !m.suite.options.SnapshotsVary {
		stream, err := m.snapshot()
		switch {
		case isSnapshotRefused(err):
			s.snapshotErr = err
		case err != nil:
			return s, err
		default:
			s.snapshotHash, s.hasSnapshotHash = hashBytes(stream), true
		}
	}
	s.due, s.hasDue, err = m.nextDue()
	return s, err
}

func hashBytes(stream []byte) uint64 {
	h := fnv.New64a()
	h.Write(stream) //nolint:errcheck // A hash.Hash never returns an error.
	return h.Sum64()
}

// fingerprint returns a hash of the state. ok is false if no hash is available.
func (s state) fingerprint() (sum uint64, ok bool) {
	switch {
	case s.hasHash:
		return s.hash, true
	case s.hasSnapshotHash:
		return s.snapshotHash, true
	case s.snapshot != nil:
		return hashBytes(s.snapshot), true
	}
	return 0, false
}

// differingHashes returns the fingerprints of two states in hexadecimal, or nil unless both are known and differ.
func differingHashes(a, b state) []string {
	one, known := a.fingerprint()
	other, knownToo := b.fingerprint()
	if !known || !knownToo || one == other {
		return nil
	}
	return []string{fmt.Sprintf("%016x", one), fmt.Sprintf("%016x", other)}
}

// adviceSnapshotsVary points out a harmless reason why two snapshots may differ.
const adviceSnapshotsVary = " (if equal states may have different snapshots, implement Hasher or set SnapshotsVary)"

// describeDifference describes how two states differ, or returns "" if they do not.
func (s state) describeDifference(o state) string {
	switch hiddenType := s.hidden.DifferingType(o.hidden); {
	case s.snapshotErr != nil || o.snapshotErr != nil:
	case s.hash != o.hash:
		return fmt.Sprintf("hash %016x and %016x", s.hash, o.hash)
	case hiddenType != "":
		return "the data behind the pointers in " + hiddenType + " differs (if the new program adds a field there, set it only in a new version)"
	case s.hasSnapshotHash && o.hasSnapshotHash && s.snapshotHash != o.snapshotHash:
		return fmt.Sprintf("snapshots with hashes %016x and %016x"+adviceSnapshotsVary, s.snapshotHash, o.snapshotHash)
	case !bytes.Equal(s.snapshot, o.snapshot):
		return machinetest.Difference(s.snapshot, o.snapshot) + adviceSnapshotsVary
	case !slices.Equal(s.answers, o.answers):
		for i := range min(len(s.answers), len(o.answers)) {
			if s.answers[i] != o.answers[i] {
				return fmt.Sprintf("one machine answers %s, but the other answers %s", s.answers[i], o.answers[i])
			}
		}
	}
	if s.hasDue != o.hasDue || s.due != o.due {
		return fmt.Sprintf("NextDue returned (%d, %t) on one machine and (%d, %t) on the other", s.due, s.hasDue, o.due, o.hasDue)
	}
	return ""
}

// compare returns an error if two states differ. The format and its arguments give the start of the message.
func (s state) compare(o state, format string, args ...any) error {
	d := s.describeDifference(o)
	if d == "" {
		return nil
	}
	return &divergedStatesError{hashes: differingHashes(s, o), err: fmt.Errorf("%s: %s", fmt.Sprintf(format, args...), d)}
}

// recording holds the outcome of one run of the script.
type recording struct {
	results [][]byte
	states  []state // the stepState after each step
	expired []bool  // whether a clock entry followed the step
	final   state
}

// play executes steps. If against is not nil, play compares each step with that recording, and stops at the first
// difference.
func (m *subject) play(steps []step, against *recording) (recording, error) {
	var got recording
	for _, s := range steps {
		result, err := m.apply(s)
		if err != nil {
			return got, s.wrapError(err)
		}
		expired, err := m.expireIfDue(s)
		if err != nil {
			return got, s.wrapError(fmt.Errorf("after %s: %w", s, err))
		}
		cheap, err := m.stepState()
		if err != nil {
			return got, s.wrapError(fmt.Errorf("after %s: %w", s, err))
		}
		got.results, got.states, got.expired = append(got.results, result), append(got.states, cheap), append(got.expired, expired)
		if against == nil {
			continue
		}
		if err := against.compare(s, result, cheap); err != nil {
			return got, err
		}
	}
	var err error
	if n := len(steps); n > 0 && steps[n-1].number == len(m.suite.script)-1 {
		got.final, err = m.finalState()
	} else {
		got.final, err = m.captureState()
	}
	return got, err
}

func (r *recording) compare(s step, result []byte, cheap state) error {
	was := r.states[s.number]
	if want := r.results[s.number]; !bytes.Equal(want, result) {
		return s.divergenceError(fmt.Errorf("first difference at %s: results %s and %s", s, machinetest.Shown(want), machinetest.Shown(result)), was, cheap)
	}
	if d := was.describeDifference(cheap); d != "" {
		return s.divergenceError(fmt.Errorf("first difference after %s: %s", s, d), was, cheap)
	}
	return nil
}

// playRest executes the script from the given step on, and compares every step and the final state with the reference
// run.
func (m *subject) playRest(from int) error {
	got, err := m.play(m.suite.script[from:], &m.suite.reference)
	if err != nil {
		return err
	}
	return m.suite.reference.final.compare(got.final, "after the last command")
}
