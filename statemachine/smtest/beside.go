package smtest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"runtime"

	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// checkSnapshotIsolation writes a captured snapshot when the machine has gone on: first between two commands, which shows a
// snapshot that is not of one moment by its bytes, and only if that finds nothing while commands are executed. There a snapshot
// that shares memory with Apply may have the runtime end the process, with all that was found.
func (s *suite) checkSnapshotIsolation() error {
	inline := func(write func()) { write() }
	if b := s.failedAt; b.part == "beside" {
		if err := s.writeSnapshotLater(b.at, b.other, inline); err != nil {
			return err
		}
	}
	third := len(s.script) / 3
	err := s.writeSnapshotLater(third, 2*third, inline)
	if err = s.recordFailurePoint("beside", third, 2*third, err); err != nil || s.options.Inline || s.shrinking {
		return err
	}
	if err = s.writeSnapshotLater(third, 2*third, func(write func()) { go write() }); err != nil {
		err = fmt.Errorf("%w: %w", errOnlyConcurrent, err)
	}
	return err
}

// errOnlyConcurrent is about a failure that needs two goroutines. It is not looked for again, to shrink it.
var errOnlyConcurrent = errors.New("the following failure occurs only if Snapshot.WriteTo and Apply run on different goroutines")

// writeSnapshotLater captures the state after at commands, and writes it after ahead of them. start calls the function that does, at
// once or while the rest is executed.
func (s *suite) writeSnapshotLater(at, ahead int, start func(write func())) error {
	m, err := s.newSubjectAfter(at)
	if err != nil {
		return err
	}
	defer m.close()
	captured, err := m.capture()
	if isSnapshotRefused(err) {
		return nil
	}
	if err != nil {
		return err
	}
	if _, err := m.playWithoutSnapshots(s.script[at:ahead]); err != nil {
		return fmt.Errorf("between capturing a snapshot and writing it: %w", err)
	}
	var buf bytes.Buffer
	written := make(chan error, 1)
	start(func() {
		err := goexitError("Snapshot.WriteTo or Snapshot.Close")
		defer func() { written <- err }()
		err = m.write(captured, yieldingWriter{&buf})
	})
	rest, err := m.playWithoutSnapshots(s.script[ahead:])
	if err = errors.Join(<-written, err); err != nil {
		return fmt.Errorf("while a snapshot was being written: %w", err)
	}
	if err := s.reference.final.compare(rest, "writing a snapshot while commands were executed changed the final state"); err != nil {
		return err
	}
	return s.compareCaptured(buf.Bytes(), at)
}

// playWithoutSnapshots executes steps without asking for snapshots until the end.
func (m *subject) playWithoutSnapshots(steps []step) (state, error) {
	for _, st := range steps {
		result, err := m.apply(st)
		if err != nil {
			return state{}, st.wrapError(err)
		}
		if _, err := m.expireIfDue(st); err != nil {
			return state{}, st.wrapError(err)
		}
		if want := m.suite.reference.results[st.number]; !bytes.Equal(want, result) {
			return state{}, st.wrapError(fmt.Errorf("%s returns %s, but in a run without the snapshot it returns %s", st, parts.Shown(result), parts.Shown(want)))
		}
	}
	return m.captureState()
}

// compareCaptured compares a stream with the state after the first at steps.
func (s *suite) compareCaptured(stream []byte, at int) error {
	quiet, err := s.newSubjectAfter(at)
	if err != nil {
		return err
	}
	defer quiet.close()
	want, err := quiet.captureState()
	if err != nil {
		return err
	}
	restored, err := s.newSubject()
	if err != nil {
		return err
	}
	defer restored.close()
	failed, err := restored.restore(bytes.NewReader(stream), s.indexAfter(at), nil)
	if err = errors.Join(err, failed); err != nil {
		return fmt.Errorf("a snapshot that was written while later commands were executed cannot be restored: %w", err)
	}
	got, err := restored.captureState()
	if err != nil {
		return err
	}
	err = want.compare(got, "later commands changed a snapshot that was already captured, %s", s.describePosition(at))
	if err != nil && at > 0 {
		err = &stepError{step: s.script[at-1], hashes: differingHashes(want, got), err: err}
	}
	return err
}

// describePosition says in words where a machine stands after n steps.
func (s *suite) describePosition(n int) string {
	if n == 0 {
		return "before the first command"
	}
	return fmt.Sprintf("after command %d", n-1)
}

// yieldingWriter lets others run between writes.
type yieldingWriter struct{ w io.Writer }

func (y yieldingWriter) Write(b []byte) (int, error) {
	runtime.Gosched()
	return y.w.Write(b)
}
