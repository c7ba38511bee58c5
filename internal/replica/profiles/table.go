package profiles

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	// entriesMax keeps the table within persistentlog.RecordBytesMax.
	entriesMax = 512
	// Unconfirmed entries are offered again after a delay that doubles.
	retryMin, retryMax = 20 * time.Millisecond, 10 * time.Second
)

// storeKey identifies a server by its id and its store.
type storeKey struct {
	id    raft.ServerID
	store raft.StoreID
}

// entry is one revision of a store's profile. Its tags are never modified.
type entry struct {
	Server   raft.ServerID `msgpack:"server"`
	Store    raft.StoreID  `msgpack:"store"`
	Revision uint64        `msgpack:"revision"`
	Profile  wire.Profile  `msgpack:"profile"`
	// Unmarked distinguishes a profile without a mark from one whose mark an earlier release has dropped. A server sets it
	// only once it knows of a witness, so that other clusters need no entries.
	Unmarked bool `msgpack:"unmarked,omitempty"`
}

func (e entry) key() storeKey { return storeKey{e.Server, e.Store} }

// compare orders entries by revision, and then by profile. Two profiles can have the same revision if a server has lost
// its record, or if an earlier release has passed one on. The entry from which that release has dropped fields is lower.
func (e entry) compare(other entry) int {
	order := cmp.Or(cmp.Compare(e.Revision, other.Revision), wire.CompareProfiles(e.Profile, other.Profile))
	switch {
	case order != 0 || e.Unmarked == other.Unmarked:
		return order
	case e.Unmarked:
		return 1
	}
	return -1
}

// Notice offers a profile entry to another server. If Reply is true, it instead confirms an offer, and carries the entry
// that the confirming server now has.
type Notice struct {
	Entry entry `msgpack:"entry"`
	Reply bool  `msgpack:"reply,omitempty"`
}

// peer records which profiles another server is known to have in its current process run, and when to offer the rest.
type peer struct {
	run        raft.RunID
	has        map[storeKey]entry
	generation uint64 // the table's generation when offers last looked for entries that the peer lacks
	complete   bool   // true if the peer lacked no entries at that generation
	retryAt    time.Duration
	retryDelay time.Duration
}

// table holds the profiles that a server knows. It does no I/O, and is safe for concurrent use.
type table struct {
	used atomic.Bool // the table has at least one entry

	mu         sync.Mutex
	self       storeKey
	entries    map[storeKey]entry
	members    []raft.Member // the other members of all groups
	peers      map[storeKey]*peer
	generation uint64 // rises when the entries or the members change
}

// start fills the table. It reports whether the entries differ from the stored ones.
func (t *table) start(self storeKey, own wire.Profile, stored []entry) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.self, t.entries, t.peers = self, make(map[storeKey]entry), make(map[storeKey]*peer)
	for _, e := range stored {
		t.put(e)
	}
	previous := t.entries[self]
	if changed = wire.CompareProfiles(previous.Profile, own) != 0; changed {
		t.put(entry{Server: self.id, Store: self.store, Revision: previous.Revision + 1, Profile: own.Clone()})
	}
	return t.announceUnmarked() || changed
}

// announceUnmarked sets Unmarked in this server's entry if that is due, and reports whether it did.
func (t *table) announceUnmarked() bool {
	own := t.entries[t.self]
	if own.Unmarked || own.Profile.Mark != "" {
		return false
	}
	for _, e := range t.entries {
		if e.Profile.Mark == wire.MarkWitness {
			t.put(entry{Server: t.self.id, Store: t.self.store, Revision: own.Revision + 1, Profile: own.Profile, Unmarked: true})
			return true
		}
	}
	return false
}

func (t *table) put(e entry) {
	t.entries[e.key()] = e
	t.generation++
	t.used.Store(true)
}

// setMembers records the other members of all groups. The table keeps the slice.
func (t *table) setMembers(members []raft.Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.members = members
	t.generation++
}

func (t *table) isMember(key storeKey) bool {
	return key == t.self || slices.ContainsFunc(t.members, func(m raft.Member) bool {
		storeMatches := m.Store == key.store || m.Store.IsZero()
		return m.ID == key.id && storeMatches
	})
}

// peer returns the record for another server, and creates an empty one if the server is new or has restarted. A
// restarted server may have lost profiles, so they must be offered again.
func (t *table) peer(key storeKey, run raft.RunID) *peer {
	p := t.peers[key]
	if p == nil && len(t.peers) >= entriesMax {
		maps.DeleteFunc(t.peers, func(key storeKey, _ *peer) bool { return !t.isMember(key) })
	}
	if p == nil || p.run != run {
		p = &peer{run: run, has: make(map[storeKey]entry)}
		t.peers[key] = p
	}
	return p
}

// offers returns the notices that are due for a server from which a message has arrived.
func (t *table) offers(now time.Duration, from storeKey, run raft.RunID) (due []Notice) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peer(from, run)
	if p.generation != t.generation {
		p.generation, p.complete, p.retryAt, p.retryDelay = t.generation, false, now, retryMin
	}
	if p.complete || now < p.retryAt {
		return nil
	}
	for key, e := range t.entries {
		if t.isMember(key) && e.compare(p.has[key]) > 0 {
			due = append(due, Notice{Entry: e})
		}
	}
	p.complete, p.retryAt, p.retryDelay = due == nil, now+p.retryDelay, min(2*p.retryDelay, retryMax)
	return due
}

// receive merges a notice into the table, and returns the notices to send back.
func (t *table) receive(from storeKey, run raft.RunID, n Notice) (replies []Notice, changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e, key := n.Entry, n.Entry.key()
	known, exists := t.entries[key]
	if !exists && key != t.self && !t.makeSpace() {
		return nil, false
	}
	if p := t.peer(from, run); e.compare(p.has[key]) > 0 {
		p.has[key] = e
	}
	if changed = e.compare(known) > 0; changed {
		if key == t.self && wire.CompareProfiles(e.Profile, known.Profile) != 0 {
			// Supersede this server's old profile, from a run whose record was lost.
			e.Revision, e.Profile, e.Unmarked = e.Revision+1, known.Profile, known.Unmarked
		}
		t.put(e)
		t.announceUnmarked()
	}
	if !n.Reply {
		replies = []Notice{{Entry: t.entries[key], Reply: true}}
	}
	return replies, changed
}

// makeSpace drops the profiles of non-members if the table is full, and reports whether another profile fits. They are
// not dropped earlier, because a new server cannot distinguish former members from members that it does not know yet.
func (t *table) makeSpace() bool {
	if len(t.entries) >= entriesMax {
		former := func(key storeKey, _ entry) bool { return !t.isMember(key) }
		maps.DeleteFunc(t.entries, former)
		for _, p := range t.peers {
			maps.DeleteFunc(p.has, former)
		}
	}
	return len(t.entries) < entriesMax
}

// collect adds copies of the members' profiles to a map.
func (t *table) collect(membership raft.Membership, into map[raft.ServerID]wire.Profile) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, listed := range membership.Members() {
		m, _ := membership.Member(listed.ID) // While a store is being replaced, this is the new one.
		if p := t.entries[storeKey{m.ID, m.Store}].Profile; !p.IsZero() {
			into[m.ID] = p.Clone()
		}
	}
}

func (t *table) mark(key storeKey) (mark wire.Mark, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.entries[key]
	return e.Profile.Mark, e.Profile.Mark != "" || e.Unmarked
}

func (t *table) all() []entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.entries))
}
