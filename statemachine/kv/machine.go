package kv

import (
	"math/bits"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/tidwall/btree"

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
}

// Machine implements these interfaces.
var (
	_ statemachine.StateMachine      = (*Machine)(nil)
	_ statemachine.BatchApplier      = (*Machine)(nil)
	_ statemachine.Scheduled         = (*Machine)(nil)
	_ statemachine.ConcurrentQuerier = (*Machine)(nil)
	_ statemachine.Hasher            = (*Machine)(nil)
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

// lockedEntriesMax is the number of commands after which ApplyBatch releases the lock for waiting queries. Without
// that, a query that met a batch of 256 commands waited 60 µs instead of 5 µs.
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
	c, code := parseCommand(entry.Command)
	if code != CodeOK {
		return code, 0
	}
	switch c.op {
	case opPut:
		return CodeOK, boolToUint(s.set(c.key, c.value, expiryTime(entry.Time, c.ttl)))
	case opAppend:
		return s.append(c)
	case opCompareAndSet:
		old, ok := s.items.Get(item{key: string(c.key)})
		if ok != (c.expected != nil) || ok && old.value != string(c.expected) {
			return CodeOK, 0
		}
		s.set(c.key, c.value, expiryTime(entry.Time, c.ttl))
		return CodeOK, 1
	case opDelete:
		return CodeOK, boolToUint(s.remove(string(c.key)))
	case opCompareAndDelete:
		old, ok := s.items.Get(item{key: string(c.key)})
		if !ok || old.value != string(c.expected) {
			return CodeOK, 0
		}
		return CodeOK, boolToUint(s.remove(old.key))
	}
	return CodeUnknownCommand, 0
}

func boolToUint(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}

func (s *state) append(c command) (Code, uint64) {
	old, ok := s.items.Get(item{key: string(c.key)})
	if !ok {
		s.set(c.key, c.value, 0)
		return CodeOK, uint64(len(c.value))
	}
	length := len(old.value) + len(c.value)
	if length > ValueBytesMax {
		return CodeTooLarge, 0
	}
	s.put(newItem(concat(c.key, old.value, c.value), len(c.key), old.expiry))
	return CodeOK, uint64(length)
}

// set stores a value. The key and the value belong to the command, so set copies them, into a single string.
func (s *state) set(key, value []byte, due int64) (existed bool) {
	return s.put(newItem(concat(key, "", value), len(key), due))
}

func concat(key []byte, old string, more []byte) string {
	var b strings.Builder
	b.Grow(len(key) + len(old) + len(more))
	b.Write(key)
	b.WriteString(old)
	b.Write(more)
	return b.String()
}

// newItem creates an item from a string that holds the key followed by the value.
func newItem(both string, keyLength int, due int64) item {
	it := item{key: both[:keyLength], value: both[keyLength:], expiry: due}
	it.hash = mixBits(xxhash.Sum64String(it.key) + mixBits(xxhash.Sum64String(it.value)^mixBits(uint64(due))))
	return it
}

// mixBits is based on the finalizer of MurmurHash3. It spreads each input bit over the whole result, so that the hashes
// of key, value and expiry cannot cancel out, within an item or in the sum over all items.
func mixBits(h uint64) uint64 {
	h = (h ^ h>>33) * 0xff51afd7ed558ccd
	h = (h ^ h>>33) * 0xc4ceb9fe1a85ec53
	return bits.RotateLeft64(h^h>>33, 29) + 0x9e3779b97f4a7c15
}

func (s *state) put(it item) (existed bool) {
	old, existed := s.items.Set(it)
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
