package messages

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
)

type modelMachine interface {
	statemachine.StateMachine
	statemachine.Typed
	statemachine.Hasher
	statemachine.Inspector
	statemachine.Admitter
	SetPeerSchemas(schemas [][]string)
	TableHashes() map[string]uint64
	Refusal(result []byte) (string, error)
}

// A server makes the calls of a leader to a state machine.
type server struct{ modelMachine }

func serve(machine oarlock.StateMachine) server { return server{machine.(modelMachine)} }

var errRejected = errors.New("rejected")

func (s server) Propose(_ context.Context, command []byte) ([]byte, error) {
	if err := s.Admit(command); err != nil {
		return nil, fmt.Errorf("%w: %w", errRejected, err)
	}
	return s.execute(command), nil
}

func (s server) Query(_ context.Context, query []byte, _ ...oarlock.Consistency) ([]byte, error) {
	return s.modelMachine.Query(query)
}

func (s server) execute(command []byte) []byte { return s.Apply(oarlock.Entry{Command: command}) }

func (s server) activate(items []string) error {
	return s.SetSchema(statemachine.Schema{Items: items, Level: 2})
}

func (s server) save(t *testing.T) []byte {
	snapshot, err := s.Snapshot()
	require.NoError(t, err)
	var out bytes.Buffer
	_, err = snapshot.WriteTo(&out)
	require.NoError(t, errors.Join(err, snapshot.Close()))
	return out.Bytes()
}

// An echo is a model whose command and query return their argument, unless the test replaces it.
type echo[C any] struct {
	server
	model    *oarlock.Model[*int, C, C]
	query    *oarlock.Query[C, C]
	received C
	replace  func(C) C
}

// newEcho passes the model to the declarations.
func newEcho[C any](declarations ...func(*oarlock.Model[*int, C, C])) *echo[C] {
	e := &echo[C]{replace: func(c C) C { return c }}
	e.model = oarlock.NewModel(new(int), func(count *int, _ oarlock.Entry, c C) (C, error) {
		*count++
		e.received = c
		return e.replace(c), nil
	}).Strict()
	e.query = oarlock.NewQuery(e.model, "echo", func(_ *int, c C) (C, error) { return e.replace(c), nil })
	for _, declare := range declarations {
		declare(e.model)
	}
	e.server = serve(e.model.New())
	return e
}

func (e *echo[C]) call(c C) (C, error) { return e.model.Propose(context.Background(), e.server, c) }

// bin returns the command that has the given wire bytes.
func bin[T string | []byte](wire T) []byte {
	command, err := msgpack.Marshal(append([]byte{}, wire...))
	if err != nil {
		panic(err)
	}
	return command
}

// wireOf returns the wire bytes in an answer.
func wireOf(t *testing.T, answer []byte) []byte {
	var parts [2][]byte
	require.NoError(t, msgpack.Unmarshal(answer, &parts))
	require.Empty(t, string(parts[0]))
	return parts[1]
}

type one[V any] struct{ Rows oarlock.Table[int, V] }

// A store is a model whose command runs any function of the test on a table.
type store[V any] struct {
	server
	next func(*oarlock.Table[int, V])
}

func newStore[V any](declarations ...func(*oarlock.Model[*one[V], int, int])) *store[V] {
	s := new(store[V])
	model := oarlock.NewModel(new(one[V]), func(state *one[V], _ oarlock.Entry, _ int) (int, error) {
		s.next(&state.Rows)
		return 0, nil
	})
	for _, declare := range declarations {
		declare(model)
	}
	s.server = serve(model.New())
	return s
}

func (s *store[V]) run(t testing.TB, function func(*oarlock.Table[int, V])) {
	s.next = function
	reason, err := s.Refusal(s.execute([]byte{0}))
	require.NoError(t, err)
	require.Empty(t, reason)
}

func (s *store[V]) put(t *testing.T, rows ...V) *store[V] {
	s.run(t, func(table *oarlock.Table[int, V]) {
		for key, row := range rows {
			table.Put(key, row)
		}
	})
	return s
}

func (s *store[V]) get(t *testing.T, key int) (row V) {
	s.run(t, func(table *oarlock.Table[int, V]) { row, _ = table.Get(key) })
	return row
}

func panicOf(function func()) (text string) {
	defer func() { text = fmt.Sprint(recover()) }()
	function()
	return ""
}
