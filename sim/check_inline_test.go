package sim_test

import (
	"bytes"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// goroutineBoundMachine panics if Apply is called on any goroutine but the given one.
type goroutineBoundMachine struct {
	statemachine.StateMachine
	goroutine string
}

func (h goroutineBoundMachine) Apply(e statemachine.Entry) []byte {
	if goroutineID() != h.goroutine {
		panic("called on another goroutine")
	}
	return h.StateMachine.Apply(e)
}

// goroutineID returns the id of the calling goroutine, from the first line of its stack trace.
func goroutineID() string {
	var stack [64]byte
	return string(bytes.Fields(stack[:runtime.Stack(stack[:], false)])[1])
}

func TestInlineClustersRunOnTheCallersGoroutine(t *testing.T) {
	slowtest.Mark(t)
	home := goroutineID()
	factory := func() statemachine.StateMachine { return goroutineBoundMachine{kv.New(), home} }
	o := smtest.Options{Examples: [][]byte{kv.Put([]byte("a"), []byte("1")), kv.Put([]byte("a"), []byte("2"))}}
	report, err := sim.CheckClusters(factory, o, sim.Clusters{Runs: 2})
	require.NoError(t, err)
	require.ErrorContains(t, report.Err(), "called on another goroutine")
	o.Inline = true
	report, err = sim.CheckClusters(factory, o, sim.Clusters{Runs: 2})
	require.NoError(t, err)
	require.NoError(t, report.Err())
	require.Equal(t, 2, report.Runs)
}
