package smtest_test

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/threadtest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// threadBoundLedger records the calls of its transactions, and whether each was locked to a thread.
type threadBoundLedger struct {
	versionedDurableLedger
	calls map[threadCall]bool
}

type threadCall struct {
	method string
	locked bool
}

func (l threadBoundLedger) note(method string) {
	l.calls[threadCall{method, threadtest.Locked()}] = true
}

func (l threadBoundLedger) Expire(index uint64, nanos int64) {
	l.note("Expire")
	l.versionedDurableLedger.Expire(index, nanos)
}

func (l threadBoundLedger) Migrate(to uint64, at statemachine.Entry) error {
	l.note("Migrate")
	return l.versionedDurableLedger.Migrate(to, at)
}

func (l threadBoundLedger) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	l.note("ApplyDurable")
	return l.versionedDurableLedger.ApplyDurable(entries, results, through, changes)
}

func (l threadBoundLedger) RestoreDurable(stream io.Reader, index uint64, records []statemachine.Record) error {
	l.note("RestoreDurable")
	return l.versionedDurableLedger.RestoreDurable(stream, index, records)
}

func TestChecksLockTransactionsToTheirThread(t *testing.T) {
	calls := map[threadCall]bool{}
	bind := func(l *durableLedger) statemachine.StateMachine {
		return threadBoundLedger{withEdition(l, 2).(versionedDurableLedger), calls}
	}
	report, err := smtest.Check(func() statemachine.StateMachine { return bind(newDurableLedger("")) }, smtest.Options{
		Command: ledgerCommand, Commands: 40, Inline: true,
		Reopen: func(m statemachine.StateMachine) (statemachine.StateMachine, error) {
			again, err := reopen(m.(threadBoundLedger).durableLedger)
			return bind(again.(*durableLedger)), err
		},
	})
	require.NoError(t, err)
	require.NoError(t, report.Err())
	want := map[threadCall]bool{{"Expire", true}: true, {"Migrate", true}: true, {"ApplyDurable", true}: true, {"RestoreDurable", true}: true}
	require.Equal(t, want, calls)
}
