package levels

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestSimulatedClustersRunAWrappedModelAtTheNewestLevel(t *testing.T) {
	slowtest.Mark(t)
	model := newDepotModel(func(sight) {})
	var newest atomic.Bool
	pass := func(inner timedModel, e oarlock.Entry) []byte {
		if e.Level == wire.LevelMax {
			newest.Store(true)
		}
		return passBare(inner, e)
	}
	command := func(r *rand.Rand) []byte { return model.Encode(order{operation(r.IntN(int(spoil))), 1 + r.IntN(7)}) }
	_, err := sim.CheckClusters(func() oarlock.StateMachine { return forwarder{model.New().(timedModel), pass} },
		smtest.Options{Command: command}, sim.Clusters{Runs: 6})
	require.NoError(t, err)
	require.True(t, newest.Load())
}
