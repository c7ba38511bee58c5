package pebblestate

import (
	"errors"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// forks gives each query the gaps of exactly the state that it reads, without making it wait for a commit
// (design/storage.md#gaps).
type forks struct {
	forksMu   sync.Mutex
	committed *gapSet
	next      *gapSet // belongs to the commit in progress, which a query may or may not see; nil if there is none
	nextMeta  meta
}

// announce precedes a commit, which leads to the state with these gaps and this meta record.
func (f *forks) announce(next *gapSet, m meta) {
	f.forksMu.Lock()
	defer f.forksMu.Unlock()
	f.next, f.nextMeta = next, m
}

// publish follows the commit.
func (f *forks) publish() {
	f.forksMu.Lock()
	defer f.forksMu.Unlock()
	f.committed, f.next = f.next, nil
}

// commit ends a transaction, and passes its gaps on to later queries.
func (m *Machine) commit(batch *pebble.Batch, next meta) error {
	m.db.gaps.announce(m.db.gaps.fork(), next)
	return m.db.commit(batch, next)
}

// capture returns a view of the committed state, which is valid until the snapshot is closed.
func (m *Machine) capture() (*pebble.Snapshot, *View) {
	f := &m.db.gaps.forks
	f.forksMu.Lock()
	snapshot := m.db.NewSnapshot()
	view := &View{db: m.db, reader: snapshot, gaps: f.committed}
	next, nextMeta := f.next, f.nextMeta
	f.forksMu.Unlock()

	var err error
	if view.meta, err = m.db.readMeta(snapshot); err != nil {
		view.check(errors.Join(err, snapshot.Close()))
	}
	// The record has the index and the hash, so it is unchanged only if the commit changes no item.
	if next != nil && view.meta == nextMeta {
		view.gaps = next
	}
	return snapshot, view
}
