package pebblestate

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/cockroachdb/pebble/v2"

	"github.com/oarlock/oarlock/internal/items"
	"github.com/oarlock/oarlock/statemachine"
)

// Snapshot captures the state in constant time. Until the snapshot is closed, the database keeps the old values of the
// keys that change.
func (m *Machine) Snapshot() (statemachine.Snapshot, error) {
	s := &snapshot{machine: m}
	err := m.use(func() error {
		s.state, s.view = m.capture()
		m.mu.Lock()
		defer m.mu.Unlock()
		m.snapshots[s.state] = struct{}{}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

type snapshot struct {
	machine *Machine
	state   *pebble.Snapshot // nil after Close
	view    *View
}

// WriteTo implements statemachine.Snapshot. It also compares the items with the stored hash, so that a replica never
// sends a state that was corrupted on disk.
func (s *snapshot) WriteTo(w io.Writer) (written int64, err error) {
	if s.state == nil {
		return 0, errors.New("pebblestate: WriteTo was called on a closed snapshot")
	}
	err = s.machine.use(func() (err error) {
		written, err = items.WriteSnapshot(w, s.view.Len(), s.checkedItems)
		if err != nil && s.machine.db.closing.Load() {
			return errClosed
		}
		return err
	})
	return written, err
}

func (s *snapshot) checkedItems(yield func(items.Item) bool) {
	var hash uint64
	// Read the items in parts, each with a new iterator. An open iterator pins the tables that compactions replace, which
	// could double the database's size.
	for from, more := []byte(nil), true; more; {
		more = false
		partBytes := 0
		for it := range s.view.scanItems(from, nil) {
			if more = partBytes > s.machine.db.sizes.PartBytes; more {
				from = bytes.Clone(it.Key)
				break
			}
			hash += it.Hash()
			if s.machine.db.closing.Load() || !yield(it) {
				return
			}
			partBytes += len(it.Key) + len(it.Value)
		}
	}
	if hash != s.view.Hash() {
		s.view.check(errHashDiffers)
	}
}

// Close implements statemachine.Snapshot.
func (s *snapshot) Close() error {
	m, state := s.machine, s.state
	m.inUse.RLock()
	defer m.inUse.RUnlock()
	s.state = nil
	if state == nil || m.closed {
		return nil
	}
	m.mu.Lock()
	delete(m.snapshots, state)
	m.mu.Unlock()
	return state.Close()
}

// Restore replaces the state without a server, like Fill. A server calls RestoreDurable instead.
func (m *Machine) Restore(snapshot io.Reader) error {
	return m.use(func() error {
		if err := m.migrateWithoutServer(); err != nil {
			return err
		}
		return m.restore(snapshot, meta{Filled: true}, nil)
	})
}

// RestoreDurable implements statemachine.Durable. While it runs, the database holds both the old and the new state. After
// an error the state is unchanged.
func (m *Machine) RestoreDurable(snapshot io.Reader, index uint64, records []statemachine.Record) error {
	return m.use(func() error { return m.restore(snapshot, meta{Index: index}, records) })
}

func (m *Machine) restore(snapshot io.Reader, next meta, records []statemachine.Record) error {
	previous := m.tx.meta.Generation
	next.Generation, next.Version = previous+1, m.tx.meta.Version
	batch, tables := m.db.NewBatch(), stagedTables{db: m.db}
	defer func() { m.tx.check(tables.discard()) }()
	var key, value []byte
	err := items.ReadSnapshot(snapshot, items.Limits{KeyBytesMax: math.MaxInt32, ValueBytesMax: math.MaxInt32}, func(it items.Item) error {
		next.Count++
		next.Hash += it.Hash()
		key, value = next.Generation.key(key[:0], spaceItems, it.Key), appendStored(value[:0], it)
		m.tx.check(tables.add(key, value))
		if it.Due != 0 {
			key = next.Generation.deadlineKey(key[:0], it.Due, it.Key)
			m.tx.check(batch.Set(key, nil, nil))
		}
		if batch.Len() < m.db.sizes.BatchBytes {
			return nil
		}
		return m.db.write(batch)
	})
	if errors.Is(err, items.ErrOtherHeader) {
		return fmt.Errorf("pebblestate: the snapshot is probably from another state machine, such as a Model with the same name: "+
			"start that program again, and move its data as in docs/build/large-states.md (%w)", err)
	}
	if err != nil {
		return errors.Join(err, m.dropUnfinishedRestore())
	}
	m.tx.check(tables.ingest())
	m.tx.check(writeRecords(batch, next.Generation, records))
	m.tx.check(deleteGeneration(batch, previous))
	if err := m.commit(batch, next); err != nil {
		return err
	}
	m.resetTx(next)
	// The log may have no entries before this state, so the switch must not depend on a write-ahead log. Without the
	// switch, the tables of the next restore would also be two generations ahead, where Open does not delete them.
	return m.db.flush()
}

var generationSpaces = []byte{spaceDeadlines, spaceItems, spaceRecords}

func deleteGeneration(batch *pebble.Batch, g generation) error {
	for _, space := range generationSpaces {
		if err := batch.DeleteRange(g.key(nil, space, nil), g.end(space), nil); err != nil {
			return err
		}
	}
	return nil
}

// dropUnfinishedRestore deletes what a failed or interrupted restore has written into the next generation.
func (m *Machine) dropUnfinishedRestore() error {
	next, found := m.tx.meta.Generation+1, false
	for _, space := range generationSpaces {
		m.tx.scanStored(gapView{}, next.key(nil, space, nil), next.end(space), func(_, _ []byte) bool {
			found = true
			return false
		})
	}
	if !found {
		return nil
	}
	batch := m.db.NewBatch()
	m.tx.check(deleteGeneration(batch, next))
	return m.db.write(batch)
}

// AllowsEmptySnapshots implements statemachine.EmptySnapshots. A snapshot always has every key.
func (*Machine) AllowsEmptySnapshots() bool { return true }
