package oarlock_test

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv/diskkv"
)

// loadCounter counts the calls of Load, in which a program may open and lock its database.
type loadCounter struct {
	*diskkv.Machine
	loads *atomic.Int32
}

func (c loadCounter) Load() (uint64, []statemachine.Record, error) {
	c.loads.Add(1)
	return c.Machine.Load()
}

func TestStartThatRescuesAStateLoadsItOnce(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	s := newDiskServer(t, node.LogSegments, rand.New(rand.NewPCG(1, 1)))
	s.damageEndOfGroup(7)
	var loads atomic.Int32
	counted := func(m oarlock.StateMachine) loadCounter { return loadCounter{m.(*diskkv.Machine), &loads} }
	s.options.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
		return open(8, counted(s.openDatabase(8)), 1)
	}
	start := func(o oarlock.Options) (*oarlock.Node, error) {
		o.Machine = counted(o.Machine)
		return oarlock.Start(o)
	}
	require.NoError(t, s.run(start, func(n *oarlock.Node) {
		s.put(n, raft.DefaultGroup, 0)
		s.put(n, 8, 0)
	}))
	require.EqualValues(t, 2, loads.Load(), "one for each group")
}
