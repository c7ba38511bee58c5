package smtest_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// refusingLedger refuses a snapshot whenever refuse returns true.
type refusingLedger struct {
	*ledger
	calls  int
	refuse func(r *refusingLedger) bool
}

func (r *refusingLedger) Snapshot() (statemachine.Snapshot, error) {
	r.calls++
	if r.refuse(r) {
		return nil, errors.New("later")
	}
	return r.ledger.Snapshot()
}

// refusingHasher adds StateHash to refusingLedger.
type refusingHasher struct{ *refusingLedger }

func (r refusingHasher) StateHash() uint64 { return hashedLedger{r.ledger}.StateHash() }

func checkRefusingLedger(t *testing.T, withHash bool, refuse func(*refusingLedger) bool) *smtest.Report {
	t.Helper()
	report, err := smtest.Check(func() statemachine.StateMachine {
		r := &refusingLedger{ledger: newLedger(""), refuse: refuse}
		if withHash {
			return refusingHasher{r}
		}
		return r
	}, smtest.Options{Command: ledgerCommand})
	require.NoError(t, err)
	return report
}

func TestASnapshotMayBeRefusedIfItIsTakenLater(t *testing.T) {
	slowtest.Mark(t)
	for _, withHash := range []bool{false, true} {
		require.NoError(t, checkRefusingLedger(t, withHash, func(r *refusingLedger) bool { return r.calls%5 == 0 }).Err())
		require.NoError(t, checkRefusingLedger(t, withHash, func(r *refusingLedger) bool { return r.calls%3 > 0 }).Err())
		require.NoError(t, checkRefusingLedger(t, withHash, func(r *refusingLedger) bool { return len(r.values) == 0 }).Err(), "of an empty state")
	}
}

func TestMachineThatKeepsRefusingSnapshotsIsReported(t *testing.T) {
	for _, withHash := range []bool{false, true} {
		for what, refuse := range map[string]func(*refusingLedger) bool{
			"ever":             func(*refusingLedger) bool { return true },
			"of a large state": func(r *refusingLedger) bool { return len(r.values) > 2 },
		} {
			report := checkRefusingLedger(t, withHash, refuse)
			require.NotEmpty(t, report.Findings, what)
			require.Equal(t, machinetest.PromiseSnapshot, report.Findings[0].Check, what)
			require.Contains(t, report.Findings[0].Text, "Snapshot returned an error on every attempt: later")
			require.LessOrEqual(t, len(report.Findings[0].Script), 4, "%s", &report.Findings[0])
		}
	}
}

func TestFindingsNameTheBrokenRule(t *testing.T) {
	for fault, check := range map[string]string{
		"changes the command":           "bytes are borrowed and given away as documented",
		"is still due":                  "Expire clears every timer that is due",
		"WriteTo miscounts":             machinetest.PromiseSnapshot,
		"Query panics":                  machinetest.PromiseReturns,
		"Restore panics":                machinetest.PromiseReturns,
		"panics on a malformed command": "every command is executed",
	} {
		report := runReport(t, fault)
		require.NotEmpty(t, report.Findings, fault)
		require.Equal(t, check, report.Findings[0].Check, fault)
	}
}

func runReport(t *testing.T, fault string) *smtest.Report {
	t.Helper()
	return check(t, "plain", fault, smtest.Options{Command: ledgerCommand})
}
