package shardsim

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// The kinds of shards. Some servers cannot run kindDurable.
const (
	kindDurable = "durable"
	kindMemory  = "memory"
)

// listMachine is a state machine that appends each command to a list. A command is the number of a write.
type listMachine struct {
	process *process
	group   raft.GroupID
	writes  []byte
}

const writeBytes = 4

// Apply implements statemachine.StateMachine.
func (m *listMachine) Apply(e statemachine.Entry) []byte {
	m.process.world.oracle.executed(m, int(binary.BigEndian.Uint32(e.Command)))
	m.writes = append(m.writes, e.Command...)
	return nil
}

// Query implements statemachine.StateMachine.
func (*listMachine) Query([]byte) ([]byte, error) { return nil, nil }

// StateHash implements statemachine.Hasher. Automatic checks are off, so only the requests of a rise compare it.
func (m *listMachine) StateHash() uint64 { return uint64(crc32.ChecksumIEEE(m.writes)) }

type listSnapshot struct{ *bytes.Reader }

// Close implements statemachine.Snapshot.
func (listSnapshot) Close() error { return nil }

// Snapshot implements statemachine.StateMachine.
func (m *listMachine) Snapshot() (statemachine.Snapshot, error) {
	return listSnapshot{bytes.NewReader(m.writes)}, nil
}

// Restore implements statemachine.StateMachine.
func (m *listMachine) Restore(from io.Reader) (err error) {
	m.writes, err = io.ReadAll(from)
	return err
}

// ownStorage is the state of a durableMachine after a transaction. It is never modified.
type ownStorage struct {
	writes  []byte
	index   uint64
	records map[string][]byte
}

// durableMachine is a listMachine with its own storage.
type durableMachine struct{ *listMachine }

// Load implements statemachine.Durable.
func (m durableMachine) Load() (index uint64, records []statemachine.Record, _ error) {
	s := m.process.store.machines[m.group]
	if s == nil {
		return 0, nil, nil
	}
	for _, key := range slices.Sorted(maps.Keys(s.records)) {
		records = append(records, statemachine.Record{Key: []byte(key), Value: s.records[key]})
	}
	m.writes = slices.Clone(s.writes)
	return s.index, records, nil
}

// ApplyDurable implements statemachine.Durable.
func (m durableMachine) ApplyDurable(entries []statemachine.Entry, _ [][]byte, through uint64, changes func() []statemachine.Record) error {
	for _, e := range entries {
		m.Apply(e)
	}
	records := make(map[string][]byte)
	if s := m.process.store.machines[m.group]; s != nil {
		maps.Copy(records, s.records)
	}
	m.commit(through, records, changes())
	return nil
}

// RestoreDurable implements statemachine.Durable.
func (m durableMachine) RestoreDurable(snapshot io.Reader, index uint64, records []statemachine.Record) error {
	err := m.Restore(snapshot)
	if err == nil {
		m.commit(index, make(map[string][]byte), records)
	}
	return err
}

func (m durableMachine) commit(index uint64, records map[string][]byte, changes []statemachine.Record) {
	for _, r := range changes {
		records[string(r.Key)] = slices.Clone(r.Value)
		if r.Value == nil {
			delete(records, string(r.Key))
		}
	}
	m.process.store.machines[m.group] = &ownStorage{writes: slices.Clone(m.writes), index: index, records: records}
}

// catalogMachine wraps the catalog's state machine, and passes its state to the oracle after each command.
type catalogMachine struct {
	*catalog.Machine
	replica *replica
}

// Apply implements statemachine.StateMachine.
func (m catalogMachine) Apply(e statemachine.Entry) []byte {
	result := m.Machine.Apply(e)
	p := m.replica.process
	p.world.oracle.catalogExecuted(m.replica, m.State())
	if p.eager { // Reconcile in mid-batch, because a real reconciler runs concurrently and may see any state.
		p.reconcile()
	}
	return result
}
