package sim

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// refusingMachine refuses every second snapshot, and every snapshot of an empty state.
type refusingMachine struct {
	statemachine.StateMachine
	calls, commands int
}

func (b *refusingMachine) Apply(e statemachine.Entry) []byte {
	b.commands++
	return b.StateMachine.Apply(e)
}

func (b *refusingMachine) Snapshot() (statemachine.Snapshot, error) {
	b.calls++
	if b.calls%2 == 1 || b.commands == 0 {
		return nil, errors.New("later")
	}
	return b.StateMachine.Snapshot()
}

func TestMachineThatSometimesRefusesASnapshotPasses(t *testing.T) {
	slowtest.Mark(t)
	for _, plain := range []bool{false, true} {
		factory := func() statemachine.StateMachine {
			if plain {
				return &refusingMachine{StateMachine: newCounters("")}
			}
			return &refusingMachine{StateMachine: kv.New()}
		}
		o := counterOptions()
		if !plain {
			o = smtest.Options{Examples: [][]byte{kv.Put([]byte("a"), []byte("1")), kv.Delete([]byte("a")), kv.Put([]byte("b"), []byte("2"))}}
		}
		report, err := CheckClusters(factory, o, Clusters{Runs: 10})
		require.NoError(t, err)
		require.NoError(t, report.Err())
		require.Positive(t, report.Snapshots)
		require.Positive(t, report.Restores)
	}
}

func TestFindingShowsTheSnapshotBytesThatDiffer(t *testing.T) {
	slowtest.Mark(t)
	for fault, says := range map[string]string{
		"random":                      " bytes that differ from byte ",
		"Restore forgets what is due": " bytes that differ from byte ",
		"snapshot is live":            " bytes that differ from byte ",
	} {
		f := runClusters(t, "plain", fault, counterOptions(), Clusters{Runs: 40}).Findings[0]
		require.Contains(t, f.Text, says, fault)
		require.Contains(t, f.Text, "; snapshots of ", fault)
	}
}
