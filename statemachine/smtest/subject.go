package smtest

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
)

// subject is a state machine under test. It calls the state machine as a server would, and converts misbehavior into
// errors.
type subject struct {
	suite               *suite
	machine             statemachine.StateMachine
	durable             statemachine.Durable // nil unless the state machine is Durable
	skipsPoisoning      bool                 // do not overwrite commands and results after a call
	capturesEveryState  bool                 // compare the state after every command, even if that requires a snapshot
	takesExtraSnapshots bool                 // take and discard a snapshot after every command
	retainsResults      bool                 // keep results in retained instead of overwriting them
	retained            []retainedResult
	now                 int64
	versioned, typed    bool       // whether the machine declares versions, and whether it declares a schema
	rules               groupRules // the active version and schema
	synced              uint64     // the index that SyncDurable has made durable
}

// retainedResult is a result that the state machine has returned, with a copy of its original bytes.
type retainedResult struct {
	what            string
	bytes, original []byte
}

// handleResult takes ownership of a result. It either overwrites the result, or retains it to detect later changes.
func (m *subject) handleResult(what string, b []byte) {
	if m.retainsResults {
		m.retained = append(m.retained, retainedResult{what, b, bytes.Clone(b)})
		return
	}
	m.poisonBytes(b)
}

// checkRetainedResults checks that the state machine has not modified any retained result. A real server also retains
// results, in case a client retries its command.
func (m *subject) checkRetainedResults() error {
	for _, g := range m.retained {
		if !bytes.Equal(g.bytes, g.original) {
			return withRule(ruleByteOwnership, fmt.Errorf("%s was %s when it was returned, and is %s now: the machine reuses its bytes; return a copy",
				g.what, machinetest.Shown(g.original), machinetest.Shown(g.bytes)))
		}
	}
	return nil
}

func (s *suite) newSubject() (*subject, error) { return s.newSubjectOf(s.factory, nil) }

// newSubjectOf creates a state machine by calling program, and activates its first version and schema (see joinGroup).
func (s *suite) newSubjectOf(program func() statemachine.StateMachine, first *groupRules) (*subject, error) {
	s.recordCall(factoryCallName)
	machine, err := machinetest.Made(program)
	if err != nil {
		return nil, withRule(machinetest.PromiseFactory, err)
	}
	m, err := s.wrapMachine(machine)
	if err != nil {
		return nil, err
	}
	if err := m.joinGroup(first); err != nil {
		m.close()
		return nil, err
	}
	return m, nil
}

// wrapMachine wraps a new state machine, and checks that a Durable one starts with empty storage.
func (s *suite) wrapMachine(machine statemachine.StateMachine) (*subject, error) {
	m := &subject{suite: s, machine: machine}
	m.durable, _ = machine.(statemachine.Durable)
	if m.durable == nil {
		return m, nil
	}
	index, records, err := m.load()
	switch {
	case err != nil:
		return nil, err
	case index != 0 || len(records) != 0:
		return nil, withRule(machinetest.PromiseFactory, fmt.Errorf("Load of a new machine returned index %d and %d records: the factory must give each machine its own empty storage", index, len(records)))
	}
	return m, nil
}

func (m *subject) close() {
	if c, ok := m.machine.(io.Closer); ok {
		m.suite.recordCall("Close of the machine")
		_ = c.Close() // Close is not under test. It only releases resources.
	}
}

// poisonByte is written over buffers that the state machine must no longer use.
const poisonByte = 0xdb

func (m *subject) poisonBytes(b []byte) {
	if m.skipsPoisoning {
		return
	}
	for i := range b {
		b[i] = poisonByte
	}
}

// level returns the level of the entries that the state machine executes.
func (m *subject) level() uint64 { return max(m.rules.schema.Level, 1) }

// apply executes one step and returns a copy of its result.
func (m *subject) apply(s step) ([]byte, error) {
	command := s.String()
	call := "Apply of " + command
	m.suite.recordCall(call)
	entry := s.entry
	entry.Command, entry.Level = bytes.Clone(entry.Command), m.level()
	m.now = entry.Time
	var result []byte
	var failed error
	err := catchPanic(call, func() {
		if m.durable != nil {
			results := make([][]byte, 1)
			failed = m.applyDurable([]statemachine.Entry{entry}, results, entry.Index, nil)
			result = results[0]
			return
		}
		apply.AtLevel(entry.Level, func() { result = m.machine.Apply(entry) })
	})
	if err = errors.Join(err, withRule(ruleAtomicStorage, failed)); err != nil {
		return nil, err
	}
	if !bytes.Equal(entry.Command, s.entry.Command) {
		return nil, withRule(ruleByteOwnership, fmt.Errorf("Apply changed the bytes of %s; they are shared with the log and must not be modified", s))
	}
	if b, ok := m.machine.(statemachine.BoundedResults); ok && len(result) > b.ResultBytesMax() {
		return nil, withRule(ruleResultBound, fmt.Errorf("Apply of %s: %w: the result has %d bytes, but the limit is %d",
			s, statemachine.ErrResultTooLong, len(result), b.ResultBytesMax()))
	}
	own := bytes.Clone(result)
	m.poisonBytes(entry.Command)
	m.handleResult("the result of "+command, result)
	return own, nil
}

// expireIfDue executes a clock entry after step s if a timer is due, as a leader would.
func (m *subject) expireIfDue(s step) (expired bool, err error) {
	scheduled, ok := m.machine.(statemachine.Scheduled)
	if !ok {
		return false, nil
	}
	due, ok, err := m.nextDue()
	if err != nil || !ok || due > m.now {
		return false, err
	}
	return true, m.expire(scheduled, s.clockIndex(), m.now)
}

func (m *subject) nextDue() (nanos int64, ok bool, err error) {
	scheduled, is := m.machine.(statemachine.Scheduled)
	if !is {
		return 0, false, nil
	}
	m.suite.recordCall("NextDue")
	err = catchPanic("NextDue", func() { nanos, ok = scheduled.NextDue() })
	return nanos, ok, err
}

func (m *subject) expire(scheduled statemachine.Scheduled, index uint64, nanos int64) error {
	what := fmt.Sprintf("Expire at index %d, time %d", index, nanos)
	m.suite.recordCall(what)
	var failed error
	err := catchPanic(what, func() {
		defer apply.PinThread(m.durable)()
		scheduled.Expire(index, nanos)
		if m.durable != nil {
			failed = m.applyDurable(nil, nil, index, nil)
		}
	})
	if err = errors.Join(err, withRule(ruleAtomicStorage, failed)); err != nil {
		return err
	}
	m.now = nanos
	due, ok, err := m.nextDue()
	if err == nil && ok && due <= nanos {
		return withRule(ruleExpireClears, fmt.Errorf("%s: %w: NextDue returned %d", what, statemachine.ErrStillDue, due))
	}
	return err
}

func (m *subject) query(q []byte) (result []byte, failed bool, err error) {
	what := "Query of " + machinetest.Shown(q)
	lent := bytes.Clone(q)
	if _, isConcurrent := m.machine.(statemachine.ConcurrentQuerier); !isConcurrent { // Otherwise a command may be changing m.now.
		apply.SetQueryTime(m.machine, m.now)
	}
	var queryErr error
	err = catchPanic(what, func() { result, queryErr = m.machine.Query(lent) })
	if err == nil && !bytes.Equal(lent, q) {
		err = withRule(ruleByteOwnership, fmt.Errorf("%s changed the bytes of the query", what))
	}
	m.suite.queryStats.record(queryErr)
	own := bytes.Clone(result)
	m.poisonBytes(lent)
	m.handleResult("the answer to the query "+machinetest.Shown(q), result)
	return own, queryErr != nil, err
}

// capture takes a snapshot without writing it, and retries if the state machine refuses.
func (m *subject) capture() (snapshot statemachine.Snapshot, err error) {
	m.suite.recordCall("Snapshot")
	var failed error
	tries := int64(machinetest.SnapshotTries)
	if m.suite.refusedSnapshots.Load() >= refusedSnapshotsMax {
		tries = 1
	}
	err = catchPanic("Snapshot", func() { snapshot, failed = machinetest.TrySnapshot(m.machine, tries) })
	switch {
	case err != nil:
		return nil, err
	case failed != nil:
		m.suite.refusedSnapshots.Add(1)
		return nil, snapshotRefusedError(failed)
	case snapshot == nil:
		return nil, withRule(machinetest.PromiseSnapshot, errors.New("Snapshot returned neither a snapshot nor an error"))
	}
	m.suite.refusedSnapshots.Store(0)
	return snapshot, nil
}

// write writes a captured snapshot and closes it.
func (m *subject) write(snapshot statemachine.Snapshot, to io.Writer) error {
	count := &countingWriter{w: to}
	var n int64
	var failed, closed error
	m.suite.recordCall("Snapshot.WriteTo")
	err := catchPanic("Snapshot.WriteTo", func() { n, failed = snapshot.WriteTo(count) })
	m.suite.recordCall("Snapshot.Close")
	err = errors.Join(err, failed, catchPanic("Snapshot.Close", func() { closed = snapshot.Close() }))
	if err = errors.Join(err, closed); err != nil {
		return withRule(machinetest.PromiseSnapshot, err)
	}
	if n != count.n {
		return withRule(machinetest.PromiseSnapshot, fmt.Errorf("Snapshot.WriteTo returned %d bytes, but wrote %d", n, count.n))
	}
	return nil
}

func (m *subject) snapshot() ([]byte, error) {
	captured, err := m.capture()
	if err != nil {
		return nil, err
	}
	var buf bytes.Buffer
	err = m.write(captured, &buf)
	return buf.Bytes(), err
}

// restore restores a snapshot that covers the log through index, and has the version and schema in m.rules. It returns
// Restore's own error as failed, and any other failure, such as a panic, as broken.
func (m *subject) restore(stream io.Reader, index uint64, records []statemachine.Record) (failed, broken error) {
	if broken = m.tell(m.rules); broken != nil {
		return nil, broken
	}
	m.suite.recordCall("Restore")
	broken = catchPanic("Restore", func() {
		if m.durable != nil {
			defer apply.PinThread(m.durable)()
			failed = m.durable.RestoreDurable(stream, index, records)
			return
		}
		failed = m.machine.Restore(stream)
	})
	if failed != nil || broken != nil {
		return failed, broken
	}
	return nil, m.tell(m.rules)
}

type countingWriter struct {
	w io.Writer
	n int64
}

func (c *countingWriter) Write(b []byte) (int, error) {
	n, err := c.w.Write(b)
	c.n += int64(n)
	return n, err
}
