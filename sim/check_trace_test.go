package sim

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// divergingMachine returns results that differ between instances, for every command except the first one that it saw.
// The simulator's own probes repeat a single command, so only a client's command can expose the bug.
type divergingMachine struct {
	*kv.Machine
	first   *string
	counter *int
}

func (n divergingMachine) Apply(e statemachine.Entry) []byte {
	if *n.first == "" {
		*n.first = string(e.Command)
	}
	if string(e.Command) != *n.first {
		*n.counter++
	}
	return fmt.Append(nil, "result ", *n.counter)
}

func TestUserTraceShowsCommandsAndOmitsRaftMessages(t *testing.T) {
	given := 0
	report, err := CheckClusters(func() statemachine.StateMachine {
		return minimalMachine{divergingMachine{kv.New(), new(string), &given}}
	}, smtest.Options{
		Command:            func(r *rand.Rand) []byte { return fmt.Appendf(nil, "join guest-%d", r.IntN(30)) },
		SnapshotsUnchecked: true,
	}, Clusters{Runs: 5})
	require.NoError(t, err)
	require.Len(t, report.Findings, 1)
	trace := report.Findings[0].Story
	require.Regexp(t, `client \d, call \d+: sends the command "join guest-\d+"\n`, trace)
	require.Regexp(t, `server \d executes the command at index \d+, "join guest-\d+", with the result "result \d+"`, trace)
	require.Regexp(t, `server \d starts, run 1\n`, trace)
	require.Regexp(t, `server \d becomes leader in term \d+\n`, trace)
	require.Regexp(t, `FAILS: after .*result `, trace)
	for _, own := range []string{"Job", "Heartbeat", "limits {", " of key ", "candidate"} {
		require.NotContains(t, trace, own)
	}
}

// minimalMachine hides all optional interfaces of a state machine.
type minimalMachine struct{ statemachine.StateMachine }
