package series

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/statemachine"
)

// A Release is a compiled program.
type Release struct {
	New      func() statemachine.StateMachine
	Commands map[string]Caller
	Reads    *Reads
	// VersionQuery is an encoded query that has a function for each version. Its answer ends with "version N".
	VersionQuery []byte
}

// Reads counts the queries that get a state which no command has seen. After a command, such a state is a copy.
type Reads struct {
	live   sync.Map
	copies atomic.Int64
}

// Command records the state that a command gets.
func (r *Reads) Command(state any) { r.live.Store(state, nil) }

// Query records the state that a query gets.
func (r *Reads) Query(state any) {
	if _, live := r.live.Load(state); !live {
		r.copies.Add(1)
	}
}

// Message is the argument and the result of every command.
type Message[N ~int] struct {
	Row    int
	Number N
}

type proposer = interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
}

// A Caller executes a command, and returns the number in its result.
type Caller func(ctx context.Context, to proposer, row, number int) (int, error)

// CallerOf hides the types of a command's Propose method.
func CallerOf[N ~int](propose func(context.Context, proposer, Message[N]) (Message[N], error)) Caller {
	return func(ctx context.Context, to proposer, row, number int) (int, error) {
		result, err := propose(ctx, to, Message[N]{row, N(number)})
		return int(result.Number), err
	}
}

// modelMachine lists the interfaces of a model's state machine.
type modelMachine interface {
	statemachine.StateMachine
	statemachine.Hasher
	statemachine.Typed
	statemachine.Versioned
	statemachine.Admitter
	statemachine.Inspector
}

// builtMachine gives a machine the build of its release, because all releases are linked into one executable.
type builtMachine struct {
	modelMachine
	build uint64
}

// Build implements statemachine.Built.
func (m builtMachine) Build() uint64 { return m.build }
