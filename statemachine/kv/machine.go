package kv

import (
	"iter"
	"strings"
	"sync"
	"unsafe"

	"github.com/tidwall/btree"

	"github.com/oarlock/oarlock/internal/items"
	"github.com/oarlock/oarlock/statemachine"
)

// treeDegree gives the B-trees up to 31 items per node. The first write to a node after a snapshot copies the whole
// node, so larger nodes have a cost.
const treeDegree = 16

// item is one key with its value. Items are stored by value and never modified in place, so a clone of the tree is a
// consistent snapshot.
type item struct {
	key    string
	value  string
	expiry int64  // the cluster time at which the key expires; 0 means never
	hash   uint64 // the hash of key, value and expiry
}

func itemLess(a, b item) bool { return a.key < b.key }

// deadline is the expiry time of one key. Deadlines are sorted by time and then by key, so their order is the same on
// every server.
type deadline struct {
	expiry int64
	key    string
}

func deadlineLess(a, b deadline) bool {
	if a.expiry != b.expiry {
		return a.expiry < b.expiry
	}
	return a.key < b.key
}

// Machine is the key-value store. Query, Len and Bytes may be called from any goroutine at any time. The other methods
// follow the concurrency rules of package statemachine.
type Machine struct {
	mu    sync.RWMutex // write-locked for every change of state; the apply goroutine may read without it
	state *state
}

// state holds everything that Restore replaces.
type state struct {
	items     *btree.BTreeG[item]
	deadlines *btree.BTreeG[deadline]
	hash      uint64 // the sum of the items' hashes, which does not depend on the order of writes
	bytes     int64
	topics    statemachine.Topics
}

// Machine implements these interfaces.
var (
	_ statemachine.StateMachine      = (*Machine)(nil)
	_ statemachine.BatchApplier      = (*Machine)(nil)
	_ statemachine.Scheduled         = (*Machine)(nil)
	_ statemachine.ConcurrentQuerier = (*Machine)(nil)
	_ statemachine.Hasher            = (*Machine)(nil)
	_ statemachine.TopicMarker       = (*Machine)(nil)
	_ statemachine.Identified        = (*Machine)(nil)
)

// New returns an empty store.
func New() *Machine { return &Machine{state: newState()} }

func newState() *state {
	// The trees need no locks of their own. Machine.mu guards the live trees, and a write copies each node that it
	// shares with a clone before it changes the node.
	options := btree.Options{Degree: treeDegree, NoLocks: true}
	return &state{items: btree.NewBTreeGOptions(itemLess, options), deadlines: btree.NewBTreeGOptions(deadlineLess, options)}
}

// Application returns the name and version that are recorded in backups. The version changes whenever the behavior of a
// command changes.
func (m *Machine) Application() (name, version string) { return "oarlock kv", "1" }

// ConcurrentQuery declares that Query may run at the same time as Apply and other queries.
func (m *Machine) ConcurrentQuery() {}

// Query executes the queries that this package encodes. Errors match ErrBadQuery.
func (m *Machine) Query(encoded []byte) ([]byte, error) {
	q, err := parseQuery(encoded)
	if err != nil {
		return nil, err
	}
	if q.visitsRange() { // A long iteration uses a clone, so that it does not block commands.
		return q.answer(&state{items: m.cloneItems()})
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	return q.answer(m.state)
}

func (m *Machine) cloneItems() *btree.BTreeG[item] {
	m.mu.Lock() // Take the write lock, because Copy modifies the tree that queries may be reading.
	defer m.mu.Unlock()
	return m.state.items.Copy()
}

// Len returns the number of keys.
func (m *Machine) Len() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.items.Len()
}

// Bytes returns the approximate memory usage of the state, including data structure overhead.
func (m *Machine) Bytes() int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.bytes
}

// StateHash returns a hash of all keys, values and expiry times, in constant time. The hash detects accidental
// divergence between servers; it is not cryptographic.
func (m *Machine) StateHash() uint64 { return m.state.hash }

// Apply executes one command. The package comment describes commands and results.
func (m *Machine) Apply(entry statemachine.Entry) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	code, number := m.state.execute(entry)
	return appendResult(make([]byte, 0, 4), code, number)
}

// lockedEntriesMax is the number of commands after which ApplyBatch releases the lock for waiting queries. Without that,
// a query that arrived during a batch of 256 commands waited 60 µs instead of 5 µs.
const lockedEntriesMax = 32

// ApplyBatch executes a batch of commands. The results share one allocation.
func (m *Machine) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	// Most results take three bytes: the array header, the code and a small number.
	buf := make([]byte, 0, 3*len(entries)+resultBytesMax)
	for i, entry := range entries {
		if i%lockedEntriesMax == lockedEntriesMax-1 {
			m.mu.Unlock()
			m.mu.Lock()
		}
		code, number := m.state.execute(entry)
		if cap(buf)-len(buf) < resultBytesMax {
			// Start a new buffer. The earlier results keep pointing into the old one.
			buf = make([]byte, 0, 4*(len(entries)-i)+resultBytesMax)
		}
		start := len(buf)
		buf = appendResult(buf, code, number)
		results[i] = buf[start:len(buf):len(buf)]
	}
}

// NextDue returns the cluster time at which the next key expires.
func (m *Machine) NextDue() (nanos int64, ok bool) {
	first, ok := m.state.deadlines.Min()
	return first.expiry, ok
}

// Expire deletes all keys that expire at or before the cluster time nanos.
func (m *Machine) Expire(_ uint64, nanos int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.state.expire(nanos)
}

// expire removes all keys that expire at or before now. It also runs before every command, so a command never sees an
// expired key, whether or not a clock entry preceded it.
func (s *state) expire(now int64) {
	for {
		first, ok := s.deadlines.Min()
		if !ok || first.expiry > now {
			return
		}
		s.remove(first.key)
	}
}

func (s *state) execute(entry statemachine.Entry) (Code, uint64) {
	s.expire(entry.Time)
	return execute(s, entry)
}

// Get implements View. The value shares the item's memory.
func (s *state) Get(key []byte) (value []byte, found bool) {
	it, found := s.items.Get(item{key: string(key)})
	return readOnly(it.value), found
}

// Due implements View.
func (s *state) Due(key []byte) int64 {
	it, _ := s.items.Get(item{key: string(key)})
	return it.expiry
}

// Scan implements View.
func (s *state) Scan(from, to []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		s.items.Ascend(item{key: string(from)}, func(it item) bool {
			return (to == nil || it.key < string(to)) && yield(readOnly(it.key), readOnly(it.value))
		})
	}
}

// Len implements View.
func (s *state) Len() int { return s.items.Len() }

// Hash implements View.
func (s *state) Hash() uint64 { return s.hash }

// SetExpiring implements Transaction. It copies key and value into a single string.
func (s *state) SetExpiring(key, value []byte, due int64) (existed bool) {
	var b strings.Builder
	b.Grow(len(key) + len(value))
	b.Write(key)
	b.Write(value)
	both := b.String()
	hash := items.Item{Key: key, Value: value, Due: due}.Hash()
	return s.put(item{key: both[:len(key)], value: both[len(key):], expiry: due, hash: hash})
}

// Delete implements Transaction.
func (s *state) Delete(key []byte) (existed bool) { return s.remove(string(key)) }

// readOnly returns the bytes of s without copying them. Only this package receives them, and it never modifies them.
func readOnly(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }

func (s *state) put(it item) (existed bool) {
	old, existed := s.items.Set(it)
	s.topics.Changed(it.key)
	if existed {
		s.removeDerivedState(old)
	}
	s.hash += it.hash
	s.bytes += it.memoryBytes()
	if it.expiry != 0 {
		s.deadlines.Set(deadline{expiry: it.expiry, key: it.key})
	}
	return existed
}

func (s *state) remove(key string) (existed bool) {
	old, existed := s.items.Delete(item{key: key})
	if existed {
		s.topics.Changed(old.key)
		s.removeDerivedState(old)
	}
	return existed
}

// removeDerivedState removes a deleted or replaced item from the hash, the memory estimate and the deadlines.
func (s *state) removeDerivedState(old item) {
	s.hash -= old.hash
	s.bytes -= old.memoryBytes()
	if old.expiry != 0 {
		s.deadlines.Delete(deadline{expiry: old.expiry, key: old.key})
	}
}

// The memory overhead of one key: its item and its deadline in tree nodes that are about two thirds full, and the
// rounding of its string to an allocation size class.
const (
	itemBytes     = 48*3/2 + 12
	deadlineBytes = 24 * 3 / 2
)

func (it item) memoryBytes() int64 {
	n := int64(len(it.key)+len(it.value)) + itemBytes
	if it.expiry != 0 {
		n += deadlineBytes
	}
	return n
}
