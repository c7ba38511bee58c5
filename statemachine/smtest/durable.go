package smtest

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/statemachine"
)

// transactionBoundary is a point between two transactions. After a crash, a Durable state machine must be at such a
// point.
type transactionBoundary struct {
	steps   int // number of script steps before the boundary
	through uint64
	records map[string]string
	state   state
}

// load calls Load, and returns the records as a map.
func (m *subject) load() (index uint64, records map[string]string, err error) {
	m.suite.recordCall("Load")
	var list []statemachine.Record
	var failed error
	err = catchPanic("Load", func() { index, list, failed = m.durable.Load() })
	if err = errors.Join(err, failed); err != nil {
		return 0, nil, withRule(ruleAtomicStorage, fmt.Errorf("Load: %w", err))
	}
	records = map[string]string{}
	for _, r := range list {
		if _, twice := records[string(r.Key)]; twice {
			return 0, nil, withRule(ruleAtomicStorage, fmt.Errorf("Load returned the record %q twice", r.Key))
		}
		records[string(r.Key)] = string(r.Value)
	}
	return index, records, nil
}

// reopen simulates a crash of the state machine, and opens its storage again.
func (m *subject) reopen() error {
	if m.suite.options.Reopen == nil {
		return errors.New("the machine is Durable, so Options.Reopen must be set: the check uses it to simulate crashes")
	}
	return m.reopenWith(m.suite.options.Reopen)
}

func (m *subject) reopenWith(reopen func(statemachine.StateMachine) (statemachine.StateMachine, error)) error {
	m.suite.recordCall("Options.Reopen")
	var machine statemachine.StateMachine
	var failed error
	err := catchPanic("Options.Reopen", func() { machine, failed = reopen(m.machine) })
	if err = errors.Join(err, failed); err != nil {
		return fmt.Errorf("reopening after a crash: %w", err)
	}
	durable, ok := machine.(statemachine.Durable)
	if !ok {
		return errors.New("Options.Reopen returned a machine that is not Durable")
	}
	m.machine, m.durable = machine, durable
	return nil
}

// applyDurable calls ApplyDurable. It checks that the changes callback is called exactly once, after all results are
// set.
func (m *subject) applyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes []statemachine.Record) error {
	defer apply.PinThread(m.durable)()
	asked, returned := 0, false
	then := make([][]byte, len(results))
	collect := func() []statemachine.Record {
		asked++
		if returned {
			panic("the changes callback was called after ApplyDurable had returned")
		}
		for i, r := range results {
			then[i] = bytes.Clone(r)
		}
		return changes
	}
	var err error
	apply.AtLevel(m.level(), func() { err = m.durable.ApplyDurable(entries, results, through, collect) })
	returned = true
	if err != nil {
		return err
	}
	if asked != 1 {
		return fmt.Errorf("the machine called the changes callback %d times, want once: state and records must be saved in one transaction", asked)
	}
	for i, r := range results {
		if !bytes.Equal(r, then[i]) {
			return fmt.Errorf("the machine called the changes callback before it had set the result of command %d of %d; set all results first, because the callback copies them into its records", i+1, len(results))
		}
	}
	return nil
}

// checkDurable runs the script in transactions with records. It simulates several crashes, and continues each time from
// the index that Load returns.
func (s *suite) checkDurable() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer func() { m.close() }()
	if m.durable == nil {
		return nil
	}
	start, err := m.captureState()
	if err != nil {
		return err
	}
	r := rand.New(rand.NewPCG(s.options.Seed, 4))
	line := []transactionBoundary{{records: map[string]string{}, state: start}}
	floor := uint64(0) // floor is the index that Load returned after the previous crash.
	for crashes := 0; ; {
		here := line[len(line)-1]
		done := here.steps == len(s.script) && !s.clockPending(here)
		if done && crashes >= 5 {
			break
		}
		if done || crashes < 5 && r.IntN(12) == 0 {
			if line, err = m.crash(line, floor); err != nil {
				return fmt.Errorf("crash at index %d: %w", here.through, err)
			}
			floor = line[len(line)-1].through
			crashes++
			continue
		}
		next, err := m.runNextTransaction(r, here)
		if err != nil {
			return err
		}
		line = append(line, next)
		if _, syncs := m.machine.(statemachine.DurableSyncer); syncs && r.IntN(4) == 0 {
			if err := m.syncDurable(next); err != nil {
				return err
			}
		}
	}
	return s.reference.final.compare(line[len(line)-1].state, "the final state differs after five crashes")
}

// syncDurable calls SyncDurable between two transactions, and checks that the call leaves the state unchanged.
func (m *subject) syncDurable(at transactionBoundary) error {
	what := fmt.Sprintf("SyncDurable through index %d", at.through)
	m.suite.recordCall(what)
	var failed error
	if err := catchPanic(what, func() { failed = m.machine.(statemachine.DurableSyncer).SyncDurable(at.through) }); err != nil {
		return err
	}
	if failed != nil {
		return fmt.Errorf("%s: %w", what, failed)
	}
	m.synced = at.through
	got, err := m.captureState()
	if err != nil {
		return err
	}
	return at.state.compare(got, "%s has changed the state", what)
}

// clockPending reports whether the next entry after the given transaction boundary is a clock entry in the reference run.
func (s *suite) clockPending(here transactionBoundary) bool {
	n := here.steps
	return n > 0 && s.reference.expired[n-1] && here.through < s.script[n-1].clockIndex()
}

// expireDurable executes a clock entry in its own transaction.
func (m *subject) expireDurable(here transactionBoundary) (transactionBoundary, error) {
	scheduled, ok := m.machine.(statemachine.Scheduled)
	last := m.suite.script[here.steps-1]
	next := transactionBoundary{steps: here.steps, through: last.clockIndex(), records: here.records}
	if !ok {
		return next, errors.New("Options.Reopen returned a machine that is not Scheduled, although the first machine was")
	}
	err := m.expire(scheduled, next.through, last.entry.Time)
	if err == nil {
		next.state, err = m.captureState()
	}
	return next, err
}

// runNextTransaction executes the next clock entry, or else a batch with random changes to the records. The batch may
// have no commands. It returns the boundary after the transaction.
func (m *subject) runNextTransaction(r *rand.Rand, here transactionBoundary) (transactionBoundary, error) {
	s := m.suite
	if s.clockPending(here) {
		return m.expireDurable(here)
	}
	var batch []step
	next := transactionBoundary{steps: here.steps, through: here.through, records: maps.Clone(here.records)}
	if room := here.steps > 0 && here.through < s.script[here.steps].entry.Index-1; room && r.IntN(4) == 0 {
		next.through++
	} else {
		batch = s.nextBatch(r, here.steps)
		next.steps += len(batch)
		next.through = batch[len(batch)-1].entry.Index
	}
	changes := changeRecords(r, next.records)
	entries, results := m.newBatchArgs(batch)
	what := fmt.Sprintf("ApplyDurable of %d commands through index %d", len(batch), next.through)
	s.recordCall(what)
	var failed error
	err := catchPanic(what, func() { failed = m.applyDurable(entries, results, next.through, changes) })
	if failed != nil {
		err = fmt.Errorf("%s: %w", what, failed)
	}
	if err != nil {
		return next, err
	}
	for _, c := range changes {
		m.poisonBytes(c.Key)
		m.poisonBytes(c.Value)
	}
	if err := m.checkBatchResults(what, batch, entries, results, &s.reference); err != nil {
		return next, err
	}
	if len(batch) > 0 {
		m.now = batch[len(batch)-1].entry.Time
	}
	next.state, err = m.captureState()
	return next, err
}

// changeRecords generates random changes to the records, and applies them to the model.
func changeRecords(r *rand.Rand, model map[string]string) []statemachine.Record {
	var changes []statemachine.Record
	for range r.IntN(4) {
		key := fmt.Sprintf("record %d", r.IntN(8))
		if slices.ContainsFunc(changes, func(c statemachine.Record) bool { return string(c.Key) == key }) {
			continue
		}
		if r.IntN(3) == 0 {
			changes = append(changes, statemachine.Record{Key: []byte(key)})
			delete(model, key)
			continue
		}
		value := fmt.Sprintf("value %d", r.Uint32())
		changes = append(changes, statemachine.Record{Key: []byte(key), Value: []byte(value)})
		model[key] = value
	}
	return changes
}

// crash reopens the state machine, and checks that it has recovered to one of the given boundaries, at index floor or
// later. It returns the boundaries up to and including the recovered one.
func (m *subject) crash(line []transactionBoundary, floor uint64) ([]transactionBoundary, error) {
	if err := m.reopen(); err != nil {
		return nil, err
	}
	index, records, err := m.load()
	if err == nil {
		index, err = m.resume(index)
	}
	if err != nil {
		return nil, err
	}
	if index < m.synced {
		return nil, fmt.Errorf("Load returned index %d, but SyncDurable had made index %d durable: the server may have deleted the entries between them", index, m.synced)
	}
	if index < floor {
		return nil, fmt.Errorf("Load returned index %d, but it returned the higher index %d at an earlier start: a completed transaction was lost", index, floor)
	}
	at := slices.IndexFunc(line, func(b transactionBoundary) bool { return b.through == index })
	if at < 0 {
		return nil, fmt.Errorf("Load returned index %d, at which no transaction ended: a transaction was only partly saved", index)
	}
	found := line[at]
	if !maps.Equal(records, found.records) {
		return nil, fmt.Errorf("Load returned index %d with the records %[3]v, want %[2]v", index, found.records, records)
	}
	if found.steps > 0 {
		m.now = m.suite.script[found.steps-1].entry.Time
	}
	got, err := m.captureState()
	if err != nil {
		return nil, err
	}
	if err := found.state.compare(got, "Load returned index %d, but the state does not match that index", index); err != nil {
		return nil, err
	}
	return line[:at+1], nil
}

// checkRestoreDurable restores over an existing state with records, once from a complete snapshot and once from a
// truncated one. It then checks the storage after a crash.
func (s *suite) checkRestoreDurable() error {
	from, err := s.newSubjectAfter(len(s.script) / 3)
	if err != nil {
		return err
	}
	defer from.close()
	if from.durable == nil {
		return nil
	}
	stream, err := from.snapshot()
	if isSnapshotRefused(err) {
		return nil
	}
	if err != nil {
		return err
	}
	snapped, err := from.captureState()
	if err != nil {
		return err
	}
	index := s.indexAfter(len(s.script) / 3)
	snapshotAt := transactionBoundary{through: index, records: map[string]string{"of the snapshot": "1"}, state: snapped}
	if err := s.restoreAndCrash(stream, snapshotAt, true, false); err != nil {
		return err
	}
	if _, syncs := from.machine.(statemachine.DurableSyncer); syncs {
		if err := s.restoreAndCrash(stream, snapshotAt, true, true); err != nil {
			return err
		}
	}
	if len(stream) == 0 {
		return nil
	}
	if err := s.restoreAndCrash(stream[:len(stream)/2], snapshotAt, false, false); err != nil {
		return fmt.Errorf("restoring from a truncated stream: %w", err)
	}
	return nil
}

func (s *suite) restoreAndCrash(stream []byte, to transactionBoundary, good, sync bool) error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer func() { m.close() }()
	empty, err := m.captureState()
	if err != nil {
		return err
	}
	old := transactionBoundary{steps: 1, through: s.script[0].entry.Index, records: map[string]string{"of before": "0"}}
	result := make([][]byte, 1)
	entries, _ := m.newBatchArgs(s.script[:1])
	before := []statemachine.Record{{Key: []byte("of before"), Value: []byte("0")}}
	if err := m.applyDurable(entries, result, old.through, before); err != nil {
		return err
	}
	if old.state, err = m.captureState(); err != nil {
		return err
	}
	records := []statemachine.Record{{Key: []byte("of the snapshot"), Value: []byte("1")}}
	failed, broken := m.restore(bytes.NewReader(stream), to.through, records)
	if broken != nil {
		return broken
	}
	if good != (failed == nil) {
		return fmt.Errorf("RestoreDurable returned %v, but must succeed for a complete snapshot and fail for a truncated one", failed) //nolint:errorlint // The error is quoted, not wrapped.
	}
	// List the states that the storage may have after the crash. It may lose the latest transactions, but never a part of one.
	line := []transactionBoundary{{records: map[string]string{}, state: empty}, old}
	if good {
		line = append(line, to)
	}
	if sync {
		if err := m.syncDurable(to); err != nil {
			return err
		}
	}
	_, err = m.crash(line, 0)
	return err
}
