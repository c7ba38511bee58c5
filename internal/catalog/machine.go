package catalog

import (
	"bytes"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Application is the name under which the catalog's group runs.
const Application = "oarlock.catalog"

// requestBytesMax limits the size of a query.
const requestBytesMax = 1 << 10

// Machine is the catalog's state machine.
type Machine struct {
	state   atomic.Pointer[State]
	changed func()
}

// NewMachine returns an empty catalog. It calls changed, which must not block, after each change.
func NewMachine(changed func()) *Machine {
	m := &Machine{changed: changed}
	m.state.Store(new(State))
	return m
}

// State returns the current state. It is safe for concurrent use.
func (m *Machine) State() *State { return m.state.Load() }

// Application implements statemachine.Identified.
func (m *Machine) Application() (name, version string) { return Application, "1" }

// ConcurrentQuery implements statemachine.ConcurrentQuerier.
func (m *Machine) ConcurrentQuery() {}

// LevelMax is the last level that has changed the catalog's rules. Commands execute the catalog to find the shards of a backup,
// so a higher level would needlessly stop those of the previous release.
const LevelMax = 2

// LevelMax implements apply.Binding.
func (m *Machine) LevelMax() uint64 { return LevelMax }

// Inspects implements apply.Binding.
func (m *Machine) Inspects() bool { return false }

// HasLastLevel reports whether a group is the catalog, and cannot rise further. It then does not count for the cluster's level.
func HasLastLevel(group raft.GroupID, level uint64) bool { return group == Group && level == LevelMax }

// Apply implements statemachine.StateMachine. The command is a Command, and the result is a Result.
func (m *Machine) Apply(entry statemachine.Entry) []byte {
	var c Command
	if decode(entry.Command, &c, true) != nil {
		return Encode(resultOf(errUnknownCommand))
	}
	old := m.State()
	next, err := old.After(c)
	if next != old {
		m.state.Store(next)
		m.changed()
	}
	return Encode(resultOf(err))
}

// Query implements statemachine.StateMachine. The query is a Request, and the result is an Answer.
func (m *Machine) Query(query []byte) ([]byte, error) {
	var r Request
	if len(query) > requestBytesMax {
		return nil, fmt.Errorf("%w: catalog: a query must not exceed %d bytes", wire.ErrMalformed, requestBytesMax)
	}
	if err := decode(query, &r, true); err != nil {
		return nil, err
	}
	return Encode(m.State().answer(r)), nil
}

// Snapshot implements statemachine.StateMachine.
func (m *Machine) Snapshot() (statemachine.Snapshot, error) { return snapshot{m.State()}, nil }

type snapshot struct{ state *State }

func (s snapshot) WriteTo(w io.Writer) (int64, error) {
	n, err := w.Write(Encode(s.state))
	return int64(n), err
}

func (snapshot) Close() error { return nil }

// Restore implements statemachine.StateMachine.
func (m *Machine) Restore(from io.Reader) error {
	b, err := io.ReadAll(from)
	if err != nil {
		return err
	}
	state := new(State)
	if err := decode(b, state, true); err != nil {
		return err
	}
	m.state.Store(state)
	m.changed()
	return nil
}

// Encode returns the MessagePack form of one of this package's types.
func Encode[T Command | Result | Request | Answer | *State](v T) []byte {
	var b bytes.Buffer
	e := msgpack.NewEncoder(&b)
	e.UseCompactInts(true)
	if err := e.Encode(v); err != nil {
		panic(fmt.Sprintf("catalog: encode %T: %v", v, err)) // These types have only fields that can be encoded.
	}
	return b.Bytes()
}

// decode reads what Encode wrote. With strict, an unknown field is an error. Servers set it, because they must not skip
// a part of a command. Clients do not, so that newer servers can add fields to their answers.
func decode(b []byte, into any, strict bool) error {
	b, err := wire.PruneValue(b)
	if err != nil {
		return fmt.Errorf("%w: catalog: %w", wire.ErrMalformed, err)
	}
	d := msgpack.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields(strict)
	if err := d.Decode(into); err != nil {
		return fmt.Errorf("%w: catalog: %w", wire.ErrMalformed, err)
	}
	return nil
}

// AllowsEmptySnapshots implements statemachine.EmptySnapshots. A snapshot always has the whole catalog.
func (*Machine) AllowsEmptySnapshots() bool { return true }
