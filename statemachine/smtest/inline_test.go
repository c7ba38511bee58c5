package smtest_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// goroutineID returns the id of the calling goroutine, from the first line of its stack trace.
func goroutineID() string {
	var stack [64]byte
	return string(bytes.Fields(stack[:runtime.Stack(stack[:], false)])[1])
}

// goroutineRecorder records the goroutines that call it.
type goroutineRecorder struct {
	statemachine.StateMachine
	seen map[string]bool
}

func (h goroutineRecorder) Apply(e statemachine.Entry) []byte {
	h.seen[goroutineID()] = true
	return h.StateMachine.Apply(e)
}

func (h goroutineRecorder) Snapshot() (statemachine.Snapshot, error) {
	s, err := h.StateMachine.Snapshot()
	return goroutineRecorderSnapshot{s, h.seen}, err
}

func (h goroutineRecorder) ConcurrentQuery() {}

func (h goroutineRecorder) Query(q []byte) ([]byte, error) {
	h.seen[goroutineID()] = true
	return h.StateMachine.Query(q)
}

type goroutineRecorderSnapshot struct {
	statemachine.Snapshot
	seen map[string]bool
}

func (s goroutineRecorderSnapshot) WriteTo(w io.Writer) (int64, error) {
	s.seen[goroutineID()] = true
	return s.Snapshot.WriteTo(w)
}

func TestInlineModeMakesAllCallsOnTheCallersGoroutine(t *testing.T) {
	slowtest.Mark(t)
	seen := make(map[string]bool)
	report, err := smtest.Check(func() statemachine.StateMachine { return goroutineRecorder{kv.New(), seen} }, smtest.Options{
		Command: func(r *rand.Rand) []byte { return kv.Put([]byte{'a' + byte(r.IntN(9))}, []byte{byte(r.Uint32())}) },
		Query:   func(r *rand.Rand) []byte { return kv.Get([]byte{'a' + byte(r.IntN(9))}) },
		Inline:  true,
	})
	require.NoError(t, err)
	require.NoError(t, report.Err())
	require.Equal(t, map[string]bool{goroutineID(): true}, seen)
}

// crossGoroutineMachine counts the snapshots that are written on a different goroutine from the one that captured them.
// If fails is set, those writes fail.
type crossGoroutineMachine struct {
	statemachine.StateMachine
	live, fails   bool
	foreignWrites *int
}

func (m crossGoroutineMachine) Snapshot() (statemachine.Snapshot, error) {
	s, err := m.StateMachine.Snapshot()
	return crossGoroutineSnapshot{s, m, goroutineID()}, err
}

type crossGoroutineSnapshot struct {
	statemachine.Snapshot
	machine   crossGoroutineMachine
	goroutine string
}

func (s crossGoroutineSnapshot) WriteTo(w io.Writer) (int64, error) {
	if goroutineID() != s.goroutine {
		*s.machine.foreignWrites++
		if s.machine.fails {
			return 0, errors.New("lost abroad")
		}
	}
	if !s.machine.live {
		return s.Snapshot.WriteTo(w)
	}
	late, err := s.machine.StateMachine.Snapshot()
	if err != nil {
		return 0, err
	}
	return late.WriteTo(w)
}

func checkCrossGoroutineMachine(t *testing.T, live, fails bool) (*smtest.Report, int) {
	t.Helper()
	abroad := 0
	report, err := smtest.Check(func() statemachine.StateMachine {
		return crossGoroutineMachine{newLedger(""), live, fails, &abroad}
	}, smtest.Options{Command: ledgerCommand})
	require.NoError(t, err)
	return report, abroad
}

func TestALiveSnapshotIsFoundAndShrunkWithoutASecondGoroutine(t *testing.T) {
	report, abroad := checkCrossGoroutineMachine(t, true, false)
	require.Len(t, report.Findings, 1)
	require.Contains(t, report.Findings[0].Text, "later commands changed a snapshot that was already captured")
	require.LessOrEqual(t, len(report.Findings[0].Script), 4)
	require.Zero(t, abroad)
}

func TestFailureThatNeedsTwoGoroutinesIsReportedButNotShrunk(t *testing.T) {
	report, abroad := checkCrossGoroutineMachine(t, false, true)
	require.Len(t, report.Findings, 1)
	require.Contains(t, report.Findings[0].Text, "only if Snapshot.WriteTo and Apply run on different goroutines: while a snapshot was being written: lost abroad")
	require.Len(t, report.Findings[0].Script, 300)
	require.Equal(t, 1, abroad)
	report, abroad = checkCrossGoroutineMachine(t, false, false)
	require.NoError(t, report.Err())
	require.Equal(t, 1, abroad)
}
