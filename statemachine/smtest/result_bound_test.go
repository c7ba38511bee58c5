package smtest_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// boundedLedger is a ledger that implements statemachine.BoundedResults.
type boundedLedger struct {
	*ledger
	resultBytesMax int
}

func (b boundedLedger) ResultBytesMax() int { return b.resultBytesMax }

func TestResultLongerThanResultBytesMaxIsReported(t *testing.T) {
	run := func(most int) *smtest.Report {
		report, err := smtest.Check(func() statemachine.StateMachine { return boundedLedger{newLedger(""), most} }, smtest.Options{Command: ledgerCommand})
		require.NoError(t, err)
		return report
	}
	require.NoError(t, run(1<<20).Err())
	report := run(0)
	require.NotEmpty(t, report.Findings)
	require.Equal(t, "no result is longer than ResultBytesMax", report.Findings[0].Check)
}
