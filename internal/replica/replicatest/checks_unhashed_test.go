package replicatest_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// unhashedMachine hides the state hash of a sumMachine.
type unhashedMachine struct {
	statemachine.StateMachine
	*snapshotHabits
}

// snapshotHabits controls and counts the snapshots of one machine.
type snapshotHabits struct {
	suffix       []byte // changes the snapshot, but not the state
	fails        bool
	opened, open int
}

func (m unhashedMachine) Snapshot() (statemachine.Snapshot, error) {
	if m.fails {
		return nil, errors.New("no paper")
	}
	if m.open > 0 {
		panic("a second snapshot is open")
	}
	m.opened++
	m.open++
	state, err := m.Query(nil)
	return countedSnapshot{statemachine.Encoded(append(state, m.suffix...)), m.snapshotHabits}, err
}

type countedSnapshot struct {
	statemachine.Snapshot
	habits *snapshotHabits
}

func (s countedSnapshot) Close() error {
	s.habits.open--
	return nil
}

// The oracle knows which replica has another snapshot, or none. Exactly the others agree, and nothing else changes.
func TestReplicasWithoutHashAgreeOnlyByEqualSnapshots(t *testing.T) {
	slowtest.Mark(t)
	for seed := range *checkSeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			habits := make(map[*sumMachine]*snapshotHabits)
			g := newWrappedGroup(t, seed, func(m *sumMachine) statemachine.StateMachine {
				habits[m] = new(snapshotHabits)
				return unhashedMachine{m, habits[m]}
			})
			g.disturb(20)
			g.world.Loss = 0
			odd, reason := g.any(), "its snapshot differs"
			switch seed / 2 % 4 {
			case 0:
				odd = nil
			case 1:
				odd.machine.armed = defectState
			case 2:
				habits[odd.machine].suffix = []byte{0}
			case 3:
				habits[odd.machine].fails, reason = true, "no paper"
			}
			g.write()
			for _, action := range []server.CheckAction{server.CheckNow, server.CheckSave, server.CheckDismiss} {
				if s := g.any(); s != odd { // The check must wait for this snapshot.
					s.TakeSnapshot(new(checkedCall))
				}
				g.requireAgreeExcept(g.check(action), odd, reason)
			}
			g.settle()
			before := habits[g.servers[0].machine].opened
			g.write()
			g.settle()
			require.Equal(t, before, habits[g.servers[0].machine].opened, "automatic checks take no snapshot")
			g.world.Run(time.Second)
			for _, s := range g.servers {
				require.NoError(t, s.Replica().Err())
				require.Zero(t, s.checks().Found)
				require.False(t, s.checks().Quarantined)
				require.Zero(t, habits[s.machine].open)
				require.EqualValues(t, wire.LevelMax, s.Replica().Status().Upgrade.Level)
			}
		})
	}
}

func (g *checkedGroup) requireAgreeExcept(result server.CheckResult, odd *checkedServer, reason string) {
	require.Equal(g.t, odd == nil, result.Agrees(), "%+v", result)
	require.Empty(g.t, result.Differences)
	for i, s := range g.servers {
		if got := result.Replicas[i]; s == odd {
			require.Equal(g.t, server.OutcomeNotCompared, got.Outcome)
			require.Contains(g.t, got.Reason, reason)
		} else {
			require.Equal(g.t, server.OutcomeAgrees, got.Outcome, got.Reason)
		}
	}
}
