package kv

import (
	"errors"
	"io"

	"github.com/tidwall/btree"

	"github.com/oarlock/oarlock/internal/items"
	"github.com/oarlock/oarlock/statemachine"
)

// ErrBadSnapshot means that the stream is not a complete, undamaged snapshot of this package. The state is unchanged.
var ErrBadSnapshot = items.ErrBadSnapshot

// Snapshot captures the state. This takes less than a microsecond, however large the state is.
func (m *Machine) Snapshot() (statemachine.Snapshot, error) {
	return &snapshot{items: m.cloneItems()}, nil
}

type snapshot struct {
	items *btree.BTreeG[item]
}

// Close releases the captured state.
func (s *snapshot) Close() error {
	s.items = nil
	return nil
}

// WriteTo writes the captured state. It may run concurrently with any method of the Machine.
func (s *snapshot) WriteTo(w io.Writer) (int64, error) {
	if s.items == nil {
		return 0, errors.New("kv: WriteTo was called on a closed snapshot")
	}
	return items.WriteSnapshot(w, s.items.Len(), func(yield func(items.Item) bool) {
		s.items.Scan(func(it item) bool {
			return yield(items.Item{Key: readOnly(it.key), Value: readOnly(it.value), Due: it.expiry})
		})
	})
}

// Restore replaces the state with the contents of a snapshot. On failure, the state is unchanged, and the error either
// wraps the reader's error or matches ErrBadSnapshot.
func (m *Machine) Restore(stream io.Reader) error {
	next := newState()
	limits := items.Limits{KeyBytesMax: KeyBytesMax, ValueBytesMax: ValueBytesMax}
	err := items.ReadSnapshot(stream, limits, func(it items.Item) error {
		next.SetExpiring(it.Key, it.Value, it.Due)
		return nil
	})
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.state = next
	return nil
}

// AllowsEmptySnapshots implements statemachine.EmptySnapshots. A snapshot always has every key.
func (*Machine) AllowsEmptySnapshots() bool { return true }
