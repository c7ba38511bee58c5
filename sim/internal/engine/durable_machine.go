package engine

import (
	"io"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// machineStore simulates the storage that a durable state machine manages itself. It holds transactions, the latest of
// which may not be durable yet.
type machineStore struct {
	durable storedState
	pending []transaction
	rand    *rand.Rand
	// lacksFeed is set while the process simulates an earlier release, which has no feed; see host.lacksFeed.
	lacksFeed bool
	lazy      bool // transactions rarely become durable without SyncDurable
	// syncPointAtStart is the index of the log's sync point at the start of the process, or 0.
	syncPointAtStart uint64
}

// storedState is the data that a durable state machine keeps in its own storage.
type storedState struct {
	machine machineState
	index   uint64
	records map[string][]byte
}

// transaction holds the changes of one batch.
type transaction struct {
	machine         machineState
	index           uint64
	replacesRecords bool // the records replace all existing records
	records         []statemachine.Record
}

func (w *world) newMachineStore() *machineStore {
	return &machineStore{rand: w.diskRand, lazy: w.plan.syncs != syncNever}
}

func (s *storedState) apply(t *transaction) {
	if t.replacesRecords || s.records == nil {
		s.records = make(map[string][]byte)
	}
	s.machine, s.index = t.machine, t.index
	for _, r := range t.records {
		if r.Value == nil {
			delete(s.records, string(r.Key))
		} else {
			s.records[string(r.Key)] = r.Value
		}
	}
}

// commit adds a transaction. At random, it also makes all pending transactions durable.
func (v *machineStore) commit(t transaction) {
	for i := range t.records {
		t.records[i].Key, t.records[i].Value = slices.Clone(t.records[i].Key), slices.Clone(t.records[i].Value)
	}
	if v.lacksFeed {
		removeFeedStamp(t.records)
	}
	t.machine = t.machine.clone()
	v.pending = append(v.pending, t)
	// Sync the state of a trial restore at once, and the following states rarely, so that servers often restart with the
	// trial's state in storage.
	if t.machine.onTrial || chance(v.rand, 0.2) && (!v.durable.machine.onTrial && !v.lazy || chance(v.rand, 0.05)) {
		v.sync(len(v.pending))
	}
}

// sync makes the first n pending transactions durable.
func (v *machineStore) sync(n int) {
	for i := range v.pending[:n] {
		v.durable.apply(&v.pending[i])
	}
	v.pending = slices.Delete(v.pending, 0, n)
}

// crash returns the storage after a power cut: the durable transactions, and a random prefix of the pending ones.
func (v *machineStore) crash() *machineStore {
	c := &machineStore{durable: v.durable, pending: slices.Clone(v.pending), rand: v.rand, lazy: v.lazy}
	c.durable.records = maps.Clone(c.durable.records)
	if !v.durable.machine.onTrial || chance(v.rand, 0.5) {
		c.sync(v.rand.IntN(len(c.pending) + 1))
	}
	c.pending = nil
	return c
}

// open loads the stored state into m, and returns the index of that state.
func (v *machineStore) open(m *machine) raft.Index {
	stored := v.latest()
	if stored.index != 0 {
		m.oracle.world.countSituation(sawMachineResumed)
		m.machineState = stored.machine.clone()
		if m.onTrial {
			m.oracle.world.countSituation(sawTrialInterrupted)
		}
		m.rules.version = m.program.viewVersion(m.rules.version)
	}
	return raft.Index(stored.index)
}

// clone returns a copy of the state that later changes do not affect.
func (m *machineState) clone() machineState {
	c := *m
	for k := range c.cells {
		c.cells[k].list = slices.Clip(c.cells[k].list) // Lists only grow, so clipping the capacity is enough.
	}
	return c
}

// durableMachine is the simulator's state machine with its own storage.
type durableMachine struct {
	*machine
	store *machineStore
}

var _ statemachine.Durable = durableMachine{}

// Load implements statemachine.Durable.
func (m durableMachine) Load() (index uint64, records []statemachine.Record, err error) {
	s := m.store.latest()
	for _, key := range slices.Sorted(maps.Keys(s.records)) {
		records = append(records, statemachine.Record{Key: []byte(key), Value: s.records[key]})
	}
	return s.index, records, nil
}

// ApplyDurable implements statemachine.Durable.
func (m durableMachine) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	for i := range entries {
		results[i] = m.Apply(entries[i])
	}
	m.store.commit(transaction{machine: m.machineState, index: through, records: slices.Clone(changes())})
	return nil
}

// RestoreDurable implements statemachine.Durable.
func (m durableMachine) RestoreDurable(snapshot io.Reader, index uint64, records []statemachine.Record) error {
	if err := m.Restore(snapshot); err != nil {
		return err
	}
	m.store.commit(transaction{machine: m.machineState, index: index, replacesRecords: true, records: slices.Clone(records)})
	return nil
}
