package pebblestate

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/items"
	"github.com/oarlock/oarlock/statemachine"
)

// storage is the part of Tx that the test application uses. The oracle implements it with a map.
type storage interface {
	Get(key []byte) ([]byte, bool)
	SetExpiring(key, value []byte, due int64) bool
	Delete(key []byte) bool
	Rollback()
	Len() int
}

// runProgram executes a command as a list of steps of three bytes: an operation, a key and a number.
func runProgram(s storage, entry statemachine.Entry) (result []byte) {
	for step := range slices.Chunk(entry.Command, 3) {
		if len(step) < 3 {
			break
		}
		key, n := []byte{step[1] % 32}, int(step[2])
		switch step[0] % 8 {
		case 0:
			result = fmt.Append(result, s.Delete(key))
		case 1:
			value, found := s.Get(key)
			result = fmt.Append(result, len(value), found)
		case 2:
			s.Rollback()
		case 3:
			result = fmt.Append(result, s.SetExpiring(key, step, entry.Time+1+int64(n)))
		default:
			value := make([]byte, n*n/16)
			_, _ = rand.NewChaCha8([32]byte{step[1], step[2]}).Read(value) // Random bytes survive compression.
			result = fmt.Append(result, s.SetExpiring(key, value, 0))
		}
	}
	return fmt.Append(result, s.Len())
}

func randomProgram(r *rand.Rand) []byte {
	program := make([]byte, 3*r.IntN(5))
	for i := range program {
		program[i] = byte(r.Uint32())
	}
	return program
}

func testOptions(disk vfs.FS) Options {
	return Options{
		Name: "test", FS: disk, CacheBytes: cacheBytesMin, memtableBytes: 64 << 10,
		Apply: func(tx *Tx, entry statemachine.Entry) []byte { return runProgram(tx, entry) },
		Query: func(view *View, from []byte) (result []byte, _ error) {
			for key, value := range view.Scan(from, nil) {
				result = fmt.Append(result, key, len(value), view.Due(key))
			}
			return result, nil
		},
	}
}

func mustOpen(t *testing.T, o Options) *Machine {
	t.Helper()
	m, err := Open(testDir, o)
	require.NoError(t, err)
	return m
}

const testDir = "/data/state"

// oracle is what a machine must hold after a transaction.
type oracle struct {
	index   uint64
	items   map[string]items.Item
	before  map[string]items.Item // the items at the start of the current command
	records map[string]string
}

func newOracle() *oracle {
	return &oracle{items: map[string]items.Item{}, records: map[string]string{}}
}

func (o *oracle) clone() *oracle {
	return &oracle{index: o.index, items: maps.Clone(o.items), records: maps.Clone(o.records)}
}

func (o *oracle) Get(key []byte) ([]byte, bool) {
	it, found := o.items[string(key)]
	return it.Value, found
}

func (o *oracle) SetExpiring(key, value []byte, due int64) bool {
	_, existed := o.Get(key)
	if due < 0 {
		due = 1
	}
	o.items[string(key)] = items.Item{Key: bytes.Clone(key), Value: bytes.Clone(value), Due: due}
	return existed
}

func (o *oracle) Delete(key []byte) bool {
	_, existed := o.Get(key)
	delete(o.items, string(key))
	return existed
}

func (o *oracle) Rollback() { o.items = maps.Clone(o.before) }

func (o *oracle) Len() int { return len(o.items) }

// begin starts a command at the given time.
func (o *oracle) begin(now int64) {
	maps.DeleteFunc(o.items, func(_ string, it items.Item) bool { return it.Due != 0 && it.Due <= now })
	o.before = maps.Clone(o.items)
}

func (o *oracle) apply(entry statemachine.Entry) []byte {
	o.begin(entry.Time)
	return runProgram(o, entry)
}

func (o *oracle) hash() (sum uint64) {
	for _, it := range o.items {
		sum += it.Hash()
	}
	return sum
}

func (o *oracle) snapshot(t *testing.T) []byte {
	t.Helper()
	sorted := slices.SortedFunc(maps.Values(o.items), func(a, b items.Item) int { return bytes.Compare(a.Key, b.Key) })
	var b bytes.Buffer
	_, err := items.WriteSnapshot(&b, len(sorted), slices.Values(sorted))
	require.NoError(t, err)
	return b.Bytes()
}

// changeRecord sets or deletes a record, and returns that change.
func (o *oracle) changeRecord(r *rand.Rand) statemachine.Record {
	change := statemachine.Record{Key: []byte{byte(r.IntN(4))}}
	delete(o.records, string(change.Key))
	if r.IntN(3) > 0 {
		change.Value = make([]byte, r.IntN(3))
		o.records[string(change.Key)] = string(change.Value)
	}
	return change
}

func (o *oracle) recordList() (records []statemachine.Record) {
	for _, key := range slices.Sorted(maps.Keys(o.records)) {
		records = append(records, statemachine.Record{Key: []byte(key), Value: []byte(o.records[key])})
	}
	return records
}

// requireHeldBy compares the index, the records, the items and the next expiry.
func (o *oracle) requireHeldBy(t *testing.T, m *Machine) {
	t.Helper()
	index, records, err := m.Load()
	require.NoError(t, err)
	require.Equal(t, o.index, index)
	require.Equal(t, o.recordList(), records)
	o.requireItems(t, m)
}

// requireItems compares the items and the next expiry.
func (o *oracle) requireItems(t *testing.T, m *Machine) {
	t.Helper()
	require.Equal(t, o.hash(), m.StateHash())
	snapshot, err := m.Snapshot()
	require.NoError(t, err)
	var b bytes.Buffer
	_, err = snapshot.WriteTo(&b)
	require.NoError(t, err)
	require.NoError(t, snapshot.Close())
	require.True(t, bytes.Equal(o.snapshot(t), b.Bytes()), "the items differ at index %d", o.index)
	o.requireNextDue(t, m)
}

func (o *oracle) requireNextDue(t *testing.T, m *Machine) {
	t.Helper()
	var want int64
	for _, it := range o.items {
		if it.Due != 0 && (want == 0 || it.Due < want) {
			want = it.Due
		}
	}
	due, ok := m.NextDue()
	require.Equal(t, want != 0, ok)
	require.Equal(t, want, due)
}
