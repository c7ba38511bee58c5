package smtest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"runtime"

	"github.com/oarlock/oarlock/internal/machinetest"
)

// checkSnapshotIsolation writes a captured snapshot after the state machine has executed more commands. It first writes
// between two commands, which exposes a snapshot that includes later changes. Only if that passes does it write
// concurrently with Apply. That order matters: if the snapshot shares memory with Apply, the Go runtime may abort the
// process, and all findings would be lost.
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

// errOnlyConcurrent marks a failure that needs two goroutines. Such a failure is not shrunk.
var errOnlyConcurrent = errors.New("the following failure occurs only if Snapshot.WriteTo and Apply run on different goroutines")

// writeSnapshotLater executes script[:at], captures a snapshot, executes script[at:ahead], and only then writes the
// snapshot. start runs the write, either synchronously or concurrently with the remaining commands.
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

// playWithoutSnapshots executes steps, and captures the state only after the last one.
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
			return state{}, st.wrapError(fmt.Errorf("%s returns %s, but in a run without the snapshot it returns %s", st, machinetest.Shown(result), machinetest.Shown(want)))
		}
	}
	return m.captureState()
}

// compareCaptured checks that restoring stream gives the same state as executing script[:at].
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

// describePosition describes the position after n steps, for use in messages.
func (s *suite) describePosition(n int) string {
	if n == 0 {
		return "before the first command"
	}
	return fmt.Sprintf("after command %d", n-1)
}

// yieldingWriter lets other goroutines run before each write.
type yieldingWriter struct{ w io.Writer }

func (y yieldingWriter) Write(b []byte) (int, error) {
	runtime.Gosched()
	return y.w.Write(b)
}
