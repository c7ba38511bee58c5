package oarlock

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"reflect"
	"sync"

	"github.com/oarlock/oarlock/internal/typed"
)

// A Model builds a state machine from a Go state of type S, commands of type C and results of type R. All three are
// encoded as MessagePack, keyed by exported field name, so programs in other languages can propose commands too.
//
// In a finalized group, you can add fields to all three types in a rolling upgrade. docs/go.md describes other changes.
type Model[S, C, R any] struct {
	// Query handles queries sent with Node.Query or through the client package. It is optional: a program that has a
	// Node can call Model.Read instead.
	Query func(state S, query []byte) ([]byte, error)

	codec       *typed.Codec
	name        string
	formerNames []string
	lowest      uint64                  // 0 unless the program declares versions
	versions    []modelVersion[S, C, R] // from the lowest to the highest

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
	codec, err := typed.NewCodec(reflect.ValueOf(&empty).Elem(), reflect.TypeFor[C](), reflect.TypeFor[R]())
	if err != nil {
		panic("oarlock: NewModel: " + err.Error())
	}
	m := &Model[S, C, R]{codec: codec, versions: []modelVersion[S, C, R]{{apply: apply}}, reads: map[uint64]func(S){}}
	if _, err := rand.Read(m.readToken[:]); err != nil {
		panic("oarlock: NewModel: cannot read random bytes: " + err.Error())
	}
	return m
}

// Named sets the application's name, so that no other program opens its stores or joins its cluster. If the application
// had other names, list them too. Named returns m. Call it before New.
func (m *Model[S, C, R]) Named(name string, formerNames ...string) *Model[S, C, R] {
	m.name, m.formerNames = name, formerNames
	return m
}

// Version declares the next version of the application; the arguments of NewModel are version 1. Once every member has
// the version, all replicas call migrate at the same log entry, and execute later commands with apply. A nil migrate
// leaves the state as it is, and a nil apply keeps the previous function. An error from migrate stops the replica.
//
// Version returns m. Call it before New. It panics if the number does not follow the previous one.
func (m *Model[S, C, R]) Version(version uint64, migrate func(state S, entry Entry) error,
	apply func(state S, entry Entry, command C) (R, error),
) *Model[S, C, R] {
	m.lowest = max(m.lowest, 1)
	if next := m.lowest + uint64(len(m.versions)); version != next {
		panic(fmt.Sprintf("oarlock: Model.Version: the next version is %d, not %d; declare every version, or call Since first", next, version))
	}
	if apply == nil {
		apply = m.versions[len(m.versions)-1].apply
	}
	m.versions = append(m.versions, modelVersion[S, C, R]{migrate, apply})
	return m
}

// Since declares that the arguments of NewModel are the given version, and that the program implements no earlier one.
// It returns m. Call it before Version and New.
func (m *Model[S, C, R]) Since(version uint64) *Model[S, C, R] {
	if version == 0 || m.lowest != 0 {
		panic("oarlock: Model.Since: call it once, before Version, with a version of at least 1")
	}
	m.lowest = version
	return m
}

// New returns a state machine for one node. In tests, pass m.New, without calling it, as the factory for smtest.Run or
// sim.Check: smtest.Run(t, m.New, …). Without a server, the machine runs the highest version.
func (m *Model[S, C, R]) New() StateMachine {
	state, err := m.codec.NewState()
	if err != nil {
		panic("oarlock: Model.New: " + err.Error())
	}
	return &modelMachine[S, C, R]{model: m, state: state}
}

// Propose executes a command on the cluster. The second argument is a *Node, a *client.Client or a *servertest.Cluster.
func (m *Model[S, C, R]) Propose(ctx context.Context, to interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
}, command C,
) (result R, err error) {
	encoded, err := m.codec.EncodeCommand(&command)
	if err != nil {
		return result, fmt.Errorf("%w: the command cannot be encoded: %w", errNotProposed, err)
	}
	answer, err := to.Propose(ctx, encoded)
	if err != nil {
		return result, err
	}
	var decoded R
	refusal, err := m.codec.DecodeAnswer(answer, &decoded)
	if err != nil {
		return result, fmt.Errorf("oarlock: the command was executed, but its result cannot be decoded as a result of this model: %w", err)
	}
	if refusal != "" {
		return result, &Refused{Reason: refusal}
	}
	return decoded, nil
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

// Refused reports that a model's apply function returned an error. The command was executed. The model does not undo
// changes that apply made before it returned the error; package smtest reports them.
type Refused struct{ Reason string }

// Error returns the reason why the command was refused.
func (r *Refused) Error() string { return r.Reason }
