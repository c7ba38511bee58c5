package smtest_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// syncingLedger is a durableLedger with snapshots on demand.
type syncingLedger struct{ *durableLedger }

func (v syncingLedger) SyncDurable(uint64) error {
	if v.fault != "does not sync" {
		v.disk.stable, v.disk.pending = v.image(), nil
	}
	return nil
}

func TestSyncDurableThatLosesTransactionsIsFound(t *testing.T) {
	check := func(fault string) string {
		report, err := smtest.Check(func() statemachine.StateMachine { return syncingLedger{newDurableLedger(fault)} }, smtest.Options{
			Command: ledgerCommand,
			Reopen: func(m statemachine.StateMachine) (statemachine.StateMachine, error) {
				again, err := reopen(m.(syncingLedger).durableLedger)
				return syncingLedger{again.(*durableLedger)}, err
			},
		})
		require.NoError(t, err)
		return fmt.Sprint(report.Findings)
	}
	require.Equal(t, "[]", check(""))
	require.Contains(t, check("does not sync"), "SyncDurable had made index")
}
