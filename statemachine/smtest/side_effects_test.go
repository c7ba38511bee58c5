package smtest_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// mutatingSnapshotLedger is a ledger whose Snapshot method changes the state.
type mutatingSnapshotLedger struct{ *ledger }

func (p mutatingSnapshotLedger) Snapshot() (statemachine.Snapshot, error) {
	p.values[0] = append(p.values[0], '.')
	return p.ledger.Snapshot()
}

// mutatingSnapshotHasher adds StateHash to mutatingSnapshotLedger.
type mutatingSnapshotHasher struct{ mutatingSnapshotLedger }

func (p mutatingSnapshotHasher) StateHash() uint64 { return hashedLedger{p.ledger}.StateHash() }

func TestSnapshotThatChangesTheStateIsReported(t *testing.T) {
	for _, withHash := range []bool{false, true} {
		report, err := smtest.Check(func() statemachine.StateMachine {
			p := mutatingSnapshotLedger{newLedger("")}
			if withHash {
				return mutatingSnapshotHasher{p}
			}
			return p
		}, smtest.Options{Command: ledgerCommand})
		require.NoError(t, err)
		require.Len(t, report.Findings, 1)
		require.Equal(t, "Snapshot changes nothing", report.Findings[0].Check)
		require.Contains(t, report.Findings[0].Text, "the machine behaves differently if a snapshot is taken after each command: ")
		require.Len(t, report.Findings[0].Script, 1)
	}
}

// flakyLedger is a ledger that returns wrong results if misbehaves is set. The test sets it for only one of the
// instances.
type flakyLedger struct {
	*ledger
	misbehaves bool
}

func (m flakyLedger) Apply(e statemachine.Entry) []byte {
	if m.misbehaves {
		return []byte("not today")
	}
	return m.ledger.Apply(e)
}

func TestIntermittentDifferenceIsReportedAsNondeterminism(t *testing.T) {
	slowtest.Mark(t)
	for first := range 3 {
		made := 0
		report, err := smtest.Check(func() statemachine.StateMachine {
			made++
			return flakyLedger{newLedger(""), made == 4+first}
		}, smtest.Options{Command: ledgerCommand})
		require.NoError(t, err)
		require.Len(t, report.Findings, 1)
		require.Equal(t, "the same commands give the same results and state", report.Findings[0].Check, "machine %d", 4+first)
	}
}
