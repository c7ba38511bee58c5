package tables

import (
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// ownIndexes is a state machine with a method of its own that a model has too.
type ownIndexes struct{ statemachine.StateMachine }

func (ownIndexes) CheckIndexes() error { return errors.New("the indexes are built on demand") }

func TestSmtestAndSimCallCheckIndexesOnlyOnAModel(t *testing.T) {
	slowtest.Mark(t)
	model := wordModel(func(int, string) []string { return nil })
	newMachine := func() statemachine.StateMachine { return ownIndexes{model.New()} }
	options := smtest.Options{Command: func(r *rand.Rand) []byte { return model.Encode([2]int{r.IntN(5), 1}) }}
	alone, err := smtest.Check(newMachine, options)
	require.NoError(t, err)
	require.NoError(t, alone.Err())
	inClusters, err := sim.CheckClusters(newMachine, options, sim.Clusters{Runs: 1, ShrinkRuns: -1})
	require.NoError(t, err)
	require.NoError(t, inClusters.Err())
}
