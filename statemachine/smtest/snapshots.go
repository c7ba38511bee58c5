package smtest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"

	"github.com/oarlock/oarlock/statemachine"
)

// indexAfter returns the last index that a state machine has executed after n steps.
func (s *suite) indexAfter(n int) uint64 {
	if n == 0 {
		return 0
	}
	if s.reference.expired[n-1] {
		return s.script[n-1].clockIndex()
	}
	return s.script[n-1].entry.Index
}

// checkRestore restores snapshots from several points of the script into new and used state machines, and then
// continues the script.
func (s *suite) checkRestore() error {
	if s.failedAt.part == "damaged" {
		return s.restoreDamaged()
	}
	if b := s.failedAt; b.part == "restore" {
		if err := s.restoreOver(b.at, b.other); err != nil {
			return err
		}
	}
	if err := s.checkStorable(); err != nil {
		return err
	}
	r := rand.New(rand.NewPCG(s.options.Seed, 5))
	for _, at := range []int{0, len(s.script) / 3, r.IntN(len(s.script) + 1), len(s.script)} {
		if err := s.restoreOver(at, 0, len(s.script)/2); err != nil {
			return err
		}
	}
	at := s.failurePointOr("second generation", len(s.script)/3)
	if err := s.recordFailurePoint("second generation", at, at, s.restoreTwice(at)); err != nil {
		return fmt.Errorf("after two restores, with commands between them: %w", err)
	}
	if s.shrinking {
		return nil
	}
	return s.restoreDamaged()
}

// checkStorable checks after each command that a snapshot would preserve the state of an oarlock.Model, including the
// details that its hash does not cover. It skips other state machines.
func (s *suite) checkStorable() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	model, ok := m.machine.(interface{ CheckSnapshotKeepsState() error })
	if !ok {
		return nil
	}
	for _, st := range s.script {
		if _, err := m.execute(st); err != nil {
			return err
		}
		if err := model.CheckSnapshotKeepsState(); err != nil {
			return st.wrapError(fmt.Errorf("after %s: %w", st, err))
		}
	}
	return nil
}

// restoreOver takes a snapshot after script[:at]. For each n in over, it restores that snapshot into a state machine that
// has already executed n commands.
func (s *suite) restoreOver(at int, over ...int) error {
	from, err := s.newSubjectAfter(at)
	if err != nil {
		return err
	}
	stream, err := from.snapshot()
	from.close()
	if isSnapshotRefused(err) && at < len(s.script) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, used := range over {
		if from.durable != nil && (at == 0 || used > at) {
			continue // Skip this case, because the index of a Durable machine's storage never decreases.
		}
		if err := s.recordFailurePoint("restore", at, used, s.restoreAndContinue(stream, at, used)); err != nil {
			return fmt.Errorf("a snapshot taken after %d commands was restored into a machine that had executed %d commands: %w", at, used, err)
		}
	}
	return nil
}

func (s *suite) restoreAndContinue(stream []byte, at, used int) error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	if used > 0 {
		if _, err := m.play(s.script[:used], &s.reference); err != nil {
			return err
		}
	}
	failed, err := m.restore(&shortReader{rest: stream}, s.indexAfter(at), nil)
	if err = errors.Join(err, failed); err != nil {
		return fmt.Errorf("cannot restore from a reader that returns a few bytes at a time: %w", err)
	}
	if at > 0 {
		m.now = s.script[at-1].entry.Time
	}
	again, err := m.snapshot()
	if err != nil {
		return err
	}
	if _, hashed := m.machine.(statemachine.Hasher); !hashed && !s.options.SnapshotsVary && !bytes.Equal(stream, again) {
		err := state{snapshot: stream}.compare(state{snapshot: again}, "the restored machine writes a different snapshot")
		if at > 0 {
			err = &stepError{step: s.script[at-1], hashes: differingHashes(state{snapshot: stream}, state{snapshot: again}), err: err}
		}
		return err
	}
	return m.playRest(at)
}

// restoreTwice restores a state machine from a snapshot taken after script[:at], and runs the rest of the script on it.
// It then takes a snapshot of the result, and restores that into another state machine.
func (s *suite) restoreTwice(at int) error {
	first, err := s.newSubjectAfter(at)
	if err != nil {
		return err
	}
	defer first.close()
	second, err := s.newRestoredSubject(first, at)
	if isSnapshotRefused(err) {
		return nil
	}
	if err != nil {
		return err
	}
	defer second.close()
	if err := second.playRest(at); err != nil {
		return err
	}
	third, err := s.newRestoredSubject(second, len(s.script))
	if err != nil {
		return err
	}
	defer third.close()
	got, err := third.captureState()
	if err != nil {
		return err
	}
	return s.reference.final.compare(got, "the state after the last command differs")
}

// newRestoredSubject returns a new state machine restored from a snapshot of another one, which has executed n steps.
func (s *suite) newRestoredSubject(of *subject, n int) (*subject, error) {
	stream, err := of.snapshot()
	if err != nil {
		return nil, err
	}
	m, err := s.newSubject()
	if err != nil {
		return nil, err
	}
	failed, err := m.restore(bytes.NewReader(stream), s.indexAfter(n), nil)
	if err = errors.Join(err, failed); err != nil {
		m.close()
		return nil, err
	}
	m.now = of.now
	return m, nil
}

// shortReader returns only a few bytes per call, as io.Reader permits.
type shortReader struct {
	rest  []byte
	calls int
}

func (d *shortReader) Read(b []byte) (int, error) {
	if len(d.rest) == 0 {
		return 0, io.EOF
	}
	d.calls++
	n := copy(b[:min(len(b), 1+d.calls%3)], d.rest)
	d.rest = d.rest[n:]
	return n, nil
}

// checkSnapshotClose closes a snapshot without writing it, as a stopping server does.
func (s *suite) checkSnapshotClose() error {
	at := s.failurePointOr("close", len(s.script)/2)
	return s.recordFailurePoint("close", at, at, s.closeUnwritten(at))
}

func (s *suite) closeUnwritten(at int) error {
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
	var closed error
	s.recordCall("Snapshot.Close without WriteTo")
	if err := errors.Join(catchPanic("Snapshot.Close without WriteTo", func() { closed = captured.Close() }), closed); err != nil {
		return err
	}
	if err := m.playRest(at); err != nil {
		return fmt.Errorf("after Close of a snapshot that was not written: %w", err)
	}
	return nil
}

var errWriter = errors.New("injected write error")

// failingWriter fails after it has accepted capacity bytes.
type failingWriter struct{ capacity int }

func (f *failingWriter) Write(b []byte) (int, error) {
	n := min(len(b), f.capacity)
	f.capacity -= n
	if n < len(b) {
		return n, errWriter
	}
	return n, nil
}

// checkSnapshotWriter checks that WriteTo returns its writer's error. Otherwise a full disk would look like a finished
// snapshot.
func (s *suite) checkSnapshotWriter() error {
	m, err := s.newSubjectAfter(len(s.script))
	if err != nil {
		return err
	}
	defer m.close()
	stream, err := m.snapshot()
	if err != nil || len(stream) == 0 {
		return err
	}
	for _, room := range []int{0, len(stream) / 2, len(stream) - 1} {
		captured, err := m.capture()
		if err != nil {
			return err
		}
		s.recordCall("Snapshot.WriteTo to a writer that fails")
		var failed, closed error
		err = catchPanic("Snapshot.WriteTo to a writer that fails", func() {
			_, failed = captured.WriteTo(&failingWriter{capacity: room})
			closed = captured.Close()
		})
		if err = errors.Join(err, closed); err != nil {
			return err
		}
		if failed == nil {
			return fmt.Errorf("the writer failed after %d of %d bytes, but WriteTo returned no error", room, len(stream))
		}
	}
	return nil
}

// checkDamagedSnapshots restores truncated, failing and corrupted streams into state machines that already have a
// state.
func (s *suite) checkDamagedSnapshots() error {
	from, err := s.newSubjectAfter(len(s.script))
	if err != nil {
		return err
	}
	defer from.close()
	stream, err := from.snapshot()
	if err != nil || len(stream) == 0 {
		return err
	}
	for _, cut := range []int{0, 1, len(stream) / 3, len(stream) / 2, len(stream) - 1} {
		what := fmt.Sprintf("a stream that ends after %d of %d bytes", cut, len(stream))
		if err := s.checkBadRestore(what, bytes.NewReader(stream[:cut]), adviceDetectTruncation); err != nil {
			return err
		}
	}
	for _, cut := range []int{0, len(stream) / 2, len(stream)} {
		what := fmt.Sprintf("a reader that fails after %d of %d bytes", cut, len(stream))
		broken := io.MultiReader(bytes.NewReader(stream[:cut]), failingReader{})
		advice := adviceReturnReadError
		if cut == len(stream) {
			advice = "" // Allow success: Restore may stop reading at the end of the snapshot.
		}
		if err := s.checkBadRestore(what, broken, advice); err != nil {
			return err
		}
	}
	r, advice := rand.New(rand.NewPCG(s.options.Seed, 3)), adviceChecksum
	if s.options.SnapshotsUnchecked {
		advice = ""
	}
	for range 16 {
		damaged, at := bytes.Clone(stream), r.IntN(len(stream))
		damaged[at] ^= 1 << r.IntN(8)
		what := fmt.Sprintf("a stream with a flipped bit in byte %d of %d", at, len(stream))
		if err := s.checkBadRestore(what, bytes.NewReader(damaged), advice); err != nil {
			return err
		}
	}
	return nil
}

// Advice for a state machine that restores a bad stream without an error. Only a missing checksum can be allowed, with
// Options.SnapshotsUnchecked.
const (
	adviceDetectTruncation = "Restore must return an error if the stream ends too early, even if it is empty: for example, write the length of the snapshot first"
	adviceReturnReadError  = "Restore must return the error of its reader"
	adviceChecksum         = "if your snapshots have no checksum, set Options.SnapshotsUnchecked; this is safe, because servers add and verify their own checksums"
)

type failingReader struct{}

func (failingReader) Read([]byte) (int, error) { return 0, errors.New("this reader fails") }

// checkBadRestore restores from a bad stream. Restore must return an error and then either keep the old state or refuse
// all snapshots, which marks the state machine as unusable. If advice is empty, Restore may also succeed.
func (s *suite) checkBadRestore(what string, stream io.Reader, advice string) error {
	m, err := s.newSubjectAfter(len(s.script) / 2)
	if err != nil {
		return err
	}
	defer m.close()
	before, err := m.captureState()
	if err != nil {
		return err
	}
	failed, broken := m.restore(stream, s.indexAfter(len(s.script)), nil)
	switch {
	case broken != nil:
		return fmt.Errorf("%s: %w", what, broken)
	case failed == nil && advice != "":
		return fmt.Errorf("%s was restored without an error (%s)", what, advice)
	case failed == nil:
		return nil
	}
	disused, err := m.refusesSnapshots()
	if disused {
		return nil
	}
	after, stateErr := m.captureState()
	if err = errors.Join(err, stateErr); err != nil {
		return fmt.Errorf("%s: cannot check the state after the restore failed with %q: %w", what, failed, err) //nolint:errorlint // The error is quoted, not wrapped.
	}
	return before.compare(after, "%s: Restore failed with %q after it had already changed the state (%s)", what, failed, adviceAtomicRestore)
}

// adviceAtomicRestore is the advice for a state machine whose failed Restore has changed the state.
const adviceAtomicRestore = "build the new state separately, and replace the old state at the end; or have Snapshot return an " +
	"error from then on, to mark the machine as unusable"

// refusesSnapshots reports whether the state machine marks itself as unusable by refusing a snapshot.
func (m *subject) refusesSnapshots() (bool, error) {
	captured, err := m.capture()
	if err != nil {
		return errors.Is(err, errSnapshotRefused), err
	}
	var closed error
	err = catchPanic("Snapshot.Close", func() { closed = captured.Close() })
	return false, errors.Join(err, closed)
}
