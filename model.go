package oarlock

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"reflect"
	"sync"

	"github.com/vmihailenco/msgpack/v5"
)

// A Model builds a state machine from a Go state of type S, commands of type C and results of type R. All three are
// encoded as MessagePack, keyed by exported field name, so programs in other languages can propose commands too.
type Model[S, C, R any] struct {
	// Query handles queries sent with Node.Query or through the client package. It is optional: a program that has a
	// Node can call Model.Read instead.
	Query func(state S, query []byte) ([]byte, error)

	encodedEmpty []byte
	apply        func(S, Entry, C) (R, error)

	// reads holds the functions of pending Read calls. Each call sends a query that begins with the random readToken,
	// which a remote client cannot guess.
	readToken [16]byte
	mu        sync.Mutex
	reads     map[uint64]func(S)
	readSeq   uint64
}

// NewModel returns a model. S must be a pointer or a map; each node starts with a copy of the first argument as its
// state. The apply function executes one command. If apply returns an error, it must leave the state unchanged; the
// proposer receives a *Refused.
//
// NewModel panics if S, C or R contains anything that a snapshot would lose: unexported fields, interfaces, functions
// or channels. It also panics if there is a pointer inside S.
func NewModel[S, C, R any](empty S, apply func(state S, entry Entry, command C) (R, error)) *Model[S, C, R] {
	m := &Model[S, C, R]{apply: apply, reads: map[uint64]func(S){}}
	state := reflect.TypeFor[S]()
	if state.Kind() != reflect.Pointer && state.Kind() != reflect.Map {
		panic(fmt.Sprintf("oarlock: NewModel: the state is a %s, which the apply function cannot change: use a pointer or a map", state))
	}
	if err := checkTypes(state, reflect.TypeFor[C](), reflect.TypeFor[R]()); err != nil {
		panic("oarlock: NewModel: " + err.Error())
	}
	if reflect.ValueOf(empty).IsNil() {
		panic(fmt.Sprintf("oarlock: NewModel: the empty state is a nil %s; pass a non-nil value that apply can modify", state))
	}
	var err error
	if m.encodedEmpty, err = msgpack.Marshal(empty); err != nil {
		panic("oarlock: NewModel: cannot encode the empty state: " + err.Error())
	}
	if _, err := rand.Read(m.readToken[:]); err != nil {
		panic("oarlock: NewModel: cannot read random bytes: " + err.Error())
	}
	return m
}

// New returns a state machine for one node. In tests, pass m.New, without calling it, as the factory for smtest.Run or
// sim.Check: smtest.Run(t, m.New, …).
func (m *Model[S, C, R]) New() StateMachine {
	machine := &modelMachine[S, C, R]{model: m}
	if err := msgpack.Unmarshal(m.encodedEmpty, &machine.state); err != nil {
		// NewModel has encoded this value itself.
		panic("oarlock: Model.New: cannot decode the empty state: " + err.Error())
	}
	return machine
}

// Propose executes a command on the cluster. The second argument is a *Node, a *client.Client or a *servertest.Cluster.
func (m *Model[S, C, R]) Propose(ctx context.Context, to interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
}, command C,
) (result R, err error) {
	encoded, err := msgpack.Marshal(command)
	if err != nil {
		return result, fmt.Errorf("%w: the command cannot be encoded: %w", errNotProposed, err)
	}
	answer, err := to.Propose(ctx, encoded)
	if err != nil {
		return result, err
	}
	a := modelAnswer[R]{}
	if err := msgpack.Unmarshal(answer, &a); err != nil {
		return result, fmt.Errorf("oarlock: the command was executed, but its result cannot be decoded as a result of this model: %w", err)
	}
	if a.Refused != "" {
		return result, &Refused{Reason: a.Refused}
	}
	return a.Result, nil
}

// Read calls the given function with the node's state. Consistency works as in Node.Query. Commands are blocked while
// the function runs. Copy the data you need; do not modify the state or keep references to it. The function
// must not call Propose, Query or Read: such a call waits for itself, and the node reports it as a problem.
//
// The function never runs after Read has returned. If ctx is done while the function is running, Read waits for it.
func (m *Model[S, C, R]) Read(ctx context.Context, node *Node, read func(state S), consistency ...Consistency) error {
	finished := make(chan struct{})
	m.mu.Lock()
	m.readSeq++
	id := m.readSeq
	m.reads[id] = func(state S) {
		defer close(finished)
		read(state)
	}
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		_, waiting := m.reads[id]
		delete(m.reads, id)
		m.mu.Unlock()
		if !waiting { // The state machine has taken the function, which may be writing to the caller's variables.
			<-finished
		}
	}()
	_, err := node.Query(ctx, binary.BigEndian.AppendUint64(m.readToken[:len(m.readToken):len(m.readToken)], id), consistency...)
	return err
}

// takeRead reports whether a query comes from Read. It removes and returns the function of that call.
func (m *Model[S, C, R]) takeRead(query []byte) (read func(S), ok bool) {
	if len(query) != len(m.readToken)+8 || [16]byte(query) != m.readToken {
		return nil, false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	read = m.reads[binary.BigEndian.Uint64(query[len(m.readToken):])]
	delete(m.reads, binary.BigEndian.Uint64(query[len(m.readToken):]))
	return read, true
}

// Refused reports that a model's apply function returned an error. The command was executed but had no effect.
type Refused struct{ Reason string }

// Error returns the reason why the command was refused.
func (r *Refused) Error() string { return r.Reason }

// modelAnswer is the encoded result of a command. Refused is empty unless the apply function returned an error.
type modelAnswer[R any] struct {
	_msgpack struct{} `msgpack:",as_array"` //nolint:unused // an option of the encoder
	Refused  string
	Result   R
}

// modelMachine is a model's state machine on one node.
type modelMachine[S, C, R any] struct {
	model *Model[S, C, R]
	state S
}

// Apply implements StateMachine.
func (m *modelMachine[S, C, R]) Apply(entry Entry) []byte {
	var a modelAnswer[R]
	var command C
	err := msgpack.Unmarshal(entry.Command, &command)
	if err != nil {
		err = fmt.Errorf("the command cannot be decoded as %T: %w", command, err)
	} else {
		a.Result, err = m.model.apply(m.state, entry, command)
	}
	if err != nil {
		var none R
		a.Result, a.Refused = none, err.Error()
		if a.Refused == "" {
			a.Refused = "refused"
		}
	}
	answer, err := msgpack.Marshal(&a)
	if err != nil {
		panic(fmt.Errorf("oarlock: the result of entry %d cannot be encoded: %w", entry.Index, err))
	}
	return answer
}

// Query implements StateMachine.
func (m *modelMachine[S, C, R]) Query(query []byte) ([]byte, error) {
	if read, ok := m.model.takeRead(query); ok {
		if read != nil { // The function is nil if its Read call has already returned.
			read(m.state)
		}
		return nil, nil
	}
	if m.model.Query == nil {
		return nil, errors.New("this model has no Query function")
	}
	return m.model.Query(m.state, query)
}

// Snapshot implements StateMachine.
func (m *modelMachine[S, C, R]) Snapshot() (Snapshot, error) {
	state, err := msgpack.Marshal(m.state)
	if err != nil {
		return nil, err
	}
	return Encoded(state), nil
}

// Restore implements StateMachine.
func (m *modelMachine[S, C, R]) Restore(snapshot io.Reader) error {
	state, err := io.ReadAll(snapshot)
	if err != nil {
		return err
	}
	var restored S
	if err := msgpack.Unmarshal(state, &restored); err != nil {
		return fmt.Errorf("oarlock: the snapshot does not match this model: %w", err)
	}
	if reflect.ValueOf(restored).IsNil() {
		return errors.New("oarlock: the snapshot does not match this model: it contains no state")
	}
	m.state = restored
	return nil
}

// StateHash implements statemachine.Hasher: the order of a map's keys makes no difference.
func (m *modelMachine[S, C, R]) StateHash() uint64 { return hashOf(reflect.ValueOf(m.state)) }
