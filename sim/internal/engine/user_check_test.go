package engine

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// errorFlatteningMachine behaves like a state machine in another language: it returns the errors that it receives as
// plain text. Its snapshots are larger than the server's write buffer, so that write errors reach it.
type errorFlatteningMachine struct {
	hashedMachine
	world *failingDiskWorld
}

// hashedMachine hides all optional interfaces of a state machine, except Hasher.
type hashedMachine interface {
	statemachine.StateMachine
	statemachine.Hasher
}

// snapshotPadding follows the state in each snapshot of an errorFlatteningMachine.
var snapshotPadding = bytes.Repeat([]byte("\n"), 100_000)

// failingDiskWorld is a world whose disks fail while a state machine reads a snapshot.
type failingDiskWorld struct {
	*world
	restores, failedReads, failedWrites int
	ignoresReadError                    bool // Restore returns nil after its reader has failed
}

func (m errorFlatteningMachine) Restore(r io.Reader) error {
	if _, fromDisk := r.(*recordingReader); fromDisk && m.world.now < startTime+m.world.plan.Trouble {
		m.world.restores++
		if m.world.restores%2 == 1 {
			for _, h := range m.world.hosts {
				h.expectedDiskError, h.store.disk.readFailCountdown = errDisk, 1
			}
		}
	}
	padded, err := io.ReadAll(r)
	if err != nil {
		m.world.failedReads++
		if m.world.ignoresReadError {
			return nil
		}
		return flattenError(err)
	}
	return m.hashedMachine.Restore(bytes.NewReader(bytes.TrimSuffix(padded, snapshotPadding)))
}

func (m errorFlatteningMachine) Snapshot() (statemachine.Snapshot, error) {
	s, err := m.hashedMachine.Snapshot()
	return errorFlatteningSnapshot{s, m.world}, err
}

type errorFlatteningSnapshot struct {
	statemachine.Snapshot
	world *failingDiskWorld
}

func (s errorFlatteningSnapshot) WriteTo(w io.Writer) (int64, error) {
	to := &recordingWriter{w: w}
	n, err := s.Snapshot.WriteTo(to)
	padding, padErr := to.Write(snapshotPadding)
	if to.err != nil {
		s.world.failedWrites++
	}
	return n + int64(padding), flattenError(errors.Join(err, padErr))
}

func flattenError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("RuntimeError: %s", err) //nolint:errorlint // The test needs the cause to be lost.
}

// runSeed runs the cluster of one seed with failing disks.
func (t *failingDiskWorld) runSeed(seed uint64) *Failure {
	c := NewChecker(func() statemachine.StateMachine { return errorFlatteningMachine{kv.New(), t} }, smtest.Options{
		Examples:      [][]byte{kv.Put([]byte("a"), []byte("1")), kv.Append([]byte("b"), []byte("2")), kv.Delete([]byte("a"))},
		QueryExamples: [][]byte{kv.Get([]byte("a")), kv.Get([]byte("b"))},
	}, 0)
	c.programs = []program{plainProgram}
	p := c.buildPlan(seed)
	t.world = newWorld(p)
	t.schedulePlan()
	t.world.runUntil(startTime + p.Trouble)
	if t.failure == nil {
		t.runRecoveryPhase()
	}
	return t.failure
}

func TestSimulatedDiskErrorsAreNotReportedAsMachineBugs(t *testing.T) {
	slowtest.Mark(t)
	w := new(failingDiskWorld)
	for seed := uint64(1); seed < 40 && (w.failedReads < 5 || w.failedWrites < 2); seed++ {
		require.Nil(t, w.runSeed(seed), "seed %d", seed)
	}
	require.Positive(t, w.failedReads, "no Restore met a disk that failed")
	require.Positive(t, w.failedWrites, "no WriteTo met a disk that failed")
}

func TestRestoreThatIgnoresAReadErrorIsReported(t *testing.T) {
	w := &failingDiskWorld{ignoresReadError: true}
	var failure *Failure
	for seed := uint64(1); seed < 40 && failure == nil; seed++ {
		failure = w.runSeed(seed)
	}
	require.NotNil(t, failure)
	require.Equal(t, checkUserSnapshot.name, failure.Name)
	require.Contains(t, failure.Text, "returned no error although its reader failed (")
}

func TestTimeoutDistinguishesASlowClusterFromABlockedCall(t *testing.T) {
	w := new(callWatchdog)
	w.recordCall("Apply")
	require.Equal(t, machinetest.PromiseInTime, w.timeoutFinding(time.Hour).Check)
	w.since = time.Now().Add(-time.Hour)
	require.Equal(t, machinetest.PromiseReturns, w.timeoutFinding(time.Hour).Check)
}
