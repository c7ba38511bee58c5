package programs

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// stoppable wraps a state machine. Its commands wait until resume is closed, and it answers the query "ping" itself.
type stoppable struct {
	machine oarlock.StateMachine
	resume  chan struct{} // nil if it never waits
}

func (s *stoppable) Apply(e oarlock.Entry) []byte {
	if s.resume != nil {
		<-s.resume
	}
	return s.machine.Apply(e)
}

func (s *stoppable) Query(query []byte) ([]byte, error) {
	if string(query) == "ping" {
		return []byte("pong"), nil
	}
	return s.machine.Query(query)
}

func (s *stoppable) Snapshot() (oarlock.Snapshot, error) { return s.machine.Snapshot() }
func (s *stoppable) Restore(r io.Reader) error           { return s.machine.Restore(r) }

// A node with a stuck state machine could wait for ever, or forward a query. A program that reads its machine's memory
// after a successful query would then see an old state.
func TestStuckNodeReportsThatItIsBehind(t *testing.T) {
	ctx := begin(t)
	first := options(t, 1, &stoppable{machine: words.New()})
	healthy := running(t)(oarlock.Create(first))
	running(t)(oarlock.Join(ctx, options(t, 2, &stoppable{machine: words.New()}), first.Address))
	machine := &stoppable{machine: words.New(), resume: make(chan struct{})}
	stuck := running(t)(oarlock.Join(ctx, options(t, 3, machine), first.Address))
	defer close(machine.resume)
	require.NoError(t, stuck.WaitReady(ctx))
	count(ctx, t, healthy, "a")

	require.ErrorIs(t, words.Read(ctx, stuck, func(map[string]int) { t.Error("the state is out of date") }), oarlock.ErrBehind)
	_, err := stuck.Query(ctx, []byte("ping"))
	require.ErrorIs(t, err, oarlock.ErrBehind, "the node's memory lacks a write")
	answer, err := stuck.Client().Query(ctx, []byte("ping"))
	require.NoError(t, err)
	require.Equal(t, "pong", string(answer))
	require.NoError(t, ctx.Err())
}
