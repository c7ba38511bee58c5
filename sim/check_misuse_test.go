package sim

import (
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestBrokenFactoriesAndGeneratorsAreReported(t *testing.T) {
	right := func() statemachine.StateMachine { return newCounters("") }
	for _, check := range []func(func() statemachine.StateMachine, smtest.Options, Clusters) (*MachineReport, error){CheckMachine, CheckClusters} {
		_, err := check(nil, counterOptions(), Clusters{Runs: 1})
		require.ErrorContains(t, err, "factory is nil")
		o := counterOptions()
		o.Command = func(*rand.Rand) []byte { panic("no command") }
		_, err = check(right, o, Clusters{Runs: 1})
		require.ErrorContains(t, err, "Options.Command panicked: no command, at ")
		require.ErrorContains(t, err, "check_misuse_test.go:")
		o = counterOptions()
		o.Query = func(*rand.Rand) []byte { panic("no query") }
		_, err = check(right, o, Clusters{Runs: 1})
		require.ErrorContains(t, err, "Options.Query panicked: no query, at ")
		for says, factory := range map[string]func() statemachine.StateMachine{
			"the state machine factory returned nil":                 func() statemachine.StateMachine { return nil },
			"the state machine factory returned a nil *sim.counters": func() statemachine.StateMachine { return (*counters)(nil) },
			"the factory panicked: no machine, at ":                  func() statemachine.StateMachine { panic("no machine") },
		} {
			report, err := check(factory, counterOptions(), Clusters{Runs: 1})
			require.NoError(t, err)
			require.Len(t, report.Findings, 1)
			require.Equal(t, machinetest.PromiseFactory, report.Findings[0].Check)
			require.Contains(t, report.Findings[0].Text, says)
		}
	}
}

// goexitMachine calls runtime.Goexit in Apply.
type goexitMachine struct{ *counters }

func (l goexitMachine) Apply(statemachine.Entry) []byte {
	runtime.Goexit()
	return nil
}

func TestGoexitInAMachineIsReportedWithoutWaitingForTheTimeout(t *testing.T) {
	o := counterOptions()
	o.Timeout = 24 * time.Hour
	report, err := CheckClusters(func() statemachine.StateMachine { return goexitMachine{newCounters("")} }, o, Clusters{Runs: 1})
	require.NoError(t, err)
	require.Len(t, report.Findings, 1)
	require.Contains(t, report.Findings[0].Text, "did not return, and its goroutine was ended")
	require.Contains(t, report.Findings[0].Text, "Apply: the command at index")
}
