package smtest

import (
	"fmt"
	"math/rand/v2"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
)

// checkBatch executes the script in batches of many sizes. A batch always ends where the reference run had a clock
// entry.
func (s *suite) checkBatch() error {
	if err := s.runInBatches(false); err != nil {
		return err
	}
	if err := s.runInBatches(true); err != nil || s.shrinking {
		return err
	}
	return s.runDuplicatesInBatches()
}

// duplicateInterval sets how often a command is duplicated: one in this many.
const duplicateInterval = 3

// runDuplicatesInBatches executes a script in which some commands appear twice in a row, as they do when a client retries, so
// that both copies land in one batch. After a failure, it stores that script in s.script, so that the finding shows it.
func (s *suite) runDuplicatesInBatches() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	if _, ok := m.machine.(statemachine.BatchApplier); !ok || m.durable != nil {
		return nil
	}
	twice := &suite{factory: s.factory, options: s.options, queries: s.queries, watchdog: s.watchdog}
	for i, st := range s.script {
		twice.script = append(twice.script, st)
		if i%duplicateInterval == 0 {
			twice.script = append(twice.script, st)
		}
	}
	for i := range twice.script {
		twice.script[i].number, twice.script[i].entry.Index = i, uint64(4+2*i)
	}
	m.suite = twice
	if twice.reference, err = m.play(twice.script, nil); err == nil {
		err = twice.runInBatches(false)
	}
	if err != nil {
		s.script = twice.script
	}
	return err
}

func (s *suite) runInBatches(keeping bool) error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	m.retainsResults = keeping
	batcher, ok := m.machine.(statemachine.BatchApplier)
	if !ok || m.durable != nil {
		return nil
	}
	r := rand.New(rand.NewPCG(s.options.Seed, 2))
	for from := 0; from < len(s.script); {
		batch := s.nextBatch(r, from)
		if err := m.applyBatch(batcher, batch, &s.reference); err != nil {
			return err
		}
		last := batch[len(batch)-1]
		if _, err := m.expireIfDue(last); err != nil {
			return last.wrapError(fmt.Errorf("after %s: %w", last, err))
		}
		from += len(batch)
	}
	final, err := m.captureState()
	if err != nil {
		return err
	}
	if err := s.reference.final.compare(final, "applying the same commands one by one and in batches produces different states"); err != nil {
		return err
	}
	return m.checkRetainedResults()
}

func (s *suite) nextBatch(r *rand.Rand, from int) []step {
	to := min(len(s.script), from+1+r.IntN(1+r.IntN(40)))
	for i := from; i < to; i++ {
		if s.reference.expired[i] {
			return s.script[from : i+1]
		}
	}
	return s.script[from:to]
}

func (m *subject) applyBatch(batcher statemachine.BatchApplier, batch []step, want *recording) error {
	entries, results := m.newBatchArgs(batch)
	what := fmt.Sprintf("ApplyBatch of %d commands from %s", len(batch), batch[0])
	m.suite.recordCall(what)
	call := func() { batcher.ApplyBatch(entries, results) }
	if err := catchPanic(what, func() { apply.AtLevel(m.level(), call) }); err != nil {
		return err
	}
	m.now = batch[len(batch)-1].entry.Time
	return m.checkBatchResults(what, batch, entries, results, want)
}

// newBatchArgs creates the slices for one batch call. They are valid only until that call returns.
func (m *subject) newBatchArgs(batch []step) ([]statemachine.Entry, [][]byte) {
	entries, results := make([]statemachine.Entry, len(batch)), make([][]byte, len(batch))
	for i, st := range batch {
		entries[i] = st.entry
		entries[i].Command, entries[i].Level = append([]byte{}, st.entry.Command...), m.level()
	}
	return entries, results
}

// checkBatchResults compares the results of a batch with the reference run. It then overwrites the arguments, to expose a
// state machine that keeps them.
func (m *subject) checkBatchResults(what string, batch []step, entries []statemachine.Entry, results [][]byte, want *recording) error {
	for i, st := range batch {
		if w := want.results[st.number]; string(results[i]) != string(w) {
			return st.wrapError(fmt.Errorf("%s: the result of %s is %s, but outside a batch it was %s", what, st, machinetest.Shown(results[i]), machinetest.Shown(w)))
		}
		if string(entries[i].Command) != string(st.entry.Command) {
			return st.wrapError(withRule(ruleByteOwnership, fmt.Errorf("%s changed the bytes of %s; they are shared with the log and must not be modified", what, st)))
		}
	}
	for i := range entries {
		m.poisonBytes(entries[i].Command)
		m.handleResult(fmt.Sprintf("the result of %s, in a batch,", batch[i]), results[i])
		entries[i], results[i] = statemachine.Entry{}, nil
	}
	return nil
}
