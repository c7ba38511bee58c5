package kv

import (
	"math/bits"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/tidwall/btree"

	"github.com/oarlock/oarlock/statemachine"
)

// treeDegree is the btree's: up to 31 items a node, which a write copies once after each snapshot. 32 and 64 were not faster.
const treeDegree = 16

// item is one key. It is a value in the tree's nodes, never changed in place, so that a clone of the tree is a snapshot.
type item struct {
	key    string
	value  string
	expiry int64  // cluster time at which it goes; 0: never
	hash   uint64 // of the three above
}

func itemLess(a, b item) bool { return a.key < b.key }

// deadline orders what expires: by time, then by key, so that the order is the same on every server.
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
	mu    sync.RWMutex // held for writing by whoever changes state; the apply goroutine reads without it
	state *state
}

// state is all that a snapshot brings back.
type state struct {
	items     *btree.BTreeG[item]
	deadlines *btree.BTreeG[deadline]
	hash      uint64 // sum of the items' hashes, so that it depends on what is there and not on how it came
	bytes     int64
}

// The interfaces beyond StateMachine that a Machine serves.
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

// lockedEntriesMax is how many commands are executed before waiting queries get their turn: one that met a batch of 256
// waited 60 µs instead of 5.
const lockedEntriesMax = 32

// ApplyBatch executes a batch of commands. The results share one allocation.
func (m *Machine) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	// Most results take three bytes: a pair, a code, a small number.
	buf := make([]byte, 0, 3*len(entries)+resultBytesMax)
	for i, entry := range entries {
		if i%lockedEntriesMax == lockedEntriesMax-1 {
			m.mu.Unlock()
			m.mu.Lock()
		}
		code, number := m.state.execute(entry)
		if cap(buf)-len(buf) < resultBytesMax {
			// What was filled stays with the results that point into it.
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

// expire removes what is due at now. It comes before every command too, so that whoever holds an entry with a later time
// knows that nothing older than it is left, whether or not a clock entry came between.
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

// set copies key and value, which belong to the command, into one string for both.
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

// newItem cuts both into key and value.
func newItem(both string, keyLength int, due int64) item {
	it := item{key: both[:keyLength], value: both[keyLength:], expiry: due}
	it.hash = mixBits(xxhash.Sum64String(it.key) + mixBits(xxhash.Sum64String(it.value)^mixBits(uint64(due))))
	return it
}

// mixBits spreads every bit over all of them (the finalizer of MurmurHash3), so that the hashes of key, value and expiry do
// not cancel out and the sum over items does not either.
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

// removeDerivedState takes what is no longer among the items out of everything that was derived from it.
func (s *state) removeDerivedState(old item) {
	s.hash -= old.hash
	s.bytes -= old.memoryBytes()
	if old.expiry != 0 {
		s.deadlines.Delete(deadline{expiry: old.expiry, key: old.key})
	}
}

// What the trees add to a key: its item and its deadline in nodes that are about two thirds full, and the string's
// rounding to a size class.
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
