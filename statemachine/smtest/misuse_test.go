package smtest_test

import (
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestBrokenFactoriesAndGeneratorsAreReported(t *testing.T) {
	_, err := smtest.Check(nil, smtest.Options{})
	require.ErrorContains(t, err, "factory is nil")
	right := machines["plain"]
	_, err = smtest.Check(func() statemachine.StateMachine { return right("") }, smtest.Options{Command: func(*rand.Rand) []byte { panic("none") }})
	require.ErrorContains(t, err, "Options.Command panicked: none, at ")
	require.ErrorContains(t, err, "misuse_test.go:")
	_, err = smtest.Check(func() statemachine.StateMachine { return right("") }, smtest.Options{Query: func(*rand.Rand) []byte { panic("none") }})
	require.ErrorContains(t, err, "Options.Query panicked: none, at ")
	for says, factory := range map[string]func() statemachine.StateMachine{
		"the state machine factory returned nil":                       func() statemachine.StateMachine { return nil },
		"the state machine factory returned a nil *smtest_test.ledger": func() statemachine.StateMachine { return (*ledger)(nil) },
		"the factory panicked: none, at ":                              func() statemachine.StateMachine { panic("none") },
	} {
		report, err := smtest.Check(factory, smtest.Options{})
		require.NoError(t, err)
		require.Len(t, report.Findings, 1)
		require.Equal(t, machinetest.PromiseFactory, report.Findings[0].Check)
		require.Contains(t, report.Findings[0].Text, says)
		require.Empty(t, report.Findings[0].Script, "commands have nothing to do with it")
	}
}

func TestPanicIsReportedWithItsSourceLocation(t *testing.T) {
	f := check(t, "plain", "panics on a malformed command", smtest.Options{Command: ledgerCommand}).Findings[0]
	require.Contains(t, f.Text, "panicked, which would stop every replica: runtime error: index out of range")
	require.Regexp(t, `, at .*ledger_test\.go:\d+$`, f.Text)
}

// goexitLedger calls runtime.Goexit in the selected method.
type goexitLedger struct {
	*ledger
	method string
}

func (l goexitLedger) Apply(e statemachine.Entry) []byte {
	if l.method == "Apply" {
		runtime.Goexit()
	}
	return l.ledger.Apply(e)
}

func (l goexitLedger) Snapshot() (statemachine.Snapshot, error) {
	if l.method == "Snapshot" {
		runtime.Goexit()
	}
	return l.ledger.Snapshot()
}

func TestGoexitInAMachineIsReportedWithoutWaitingForTheTimeout(t *testing.T) {
	for _, method := range []string{"Apply", "Snapshot"} {
		report, err := smtest.Check(func() statemachine.StateMachine { return goexitLedger{newLedger(""), method} },
			smtest.Options{Command: ledgerCommand, Timeout: 24 * time.Hour})
		require.NoError(t, err)
		require.Len(t, report.Findings, 1)
		require.Equal(t, machinetest.PromiseReturns, report.Findings[0].Check)
		require.Regexp(t, "^"+method+".* did not return, because its goroutine was ended", report.Findings[0].Text)
	}
}

// slowLedger takes seven seconds for each command.
type slowLedger struct{ *ledger }

func (s slowLedger) Apply(e statemachine.Entry) []byte {
	time.Sleep(7 * time.Second)
	return s.ledger.Apply(e)
}

func TestSlowMachineIsNotReportedAsStuck(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // Give the abandoned check's goroutine time to exit.
		report, err := smtest.Check(func() statemachine.StateMachine { return slowLedger{newLedger("")} }, smtest.Options{Command: ledgerCommand})
		require.NoError(t, err)
		require.Len(t, report.Findings, 1)
		require.Equal(t, machinetest.PromiseInTime, report.Findings[0].Check)
		require.Contains(t, report.Findings[0].Text, "the check took longer than Options.Timeout (1m0s), although no call is stuck: the check made ")
		require.Contains(t, report.Findings[0].Text, "8 calls of Apply took most of the time (7s on average); raise Timeout or lower Commands")
	})
}
