package pebblestate

import (
	"iter"

	"github.com/cockroachdb/pebble/v2"

	"github.com/oarlock/oarlock/internal/rows"
)

// A rowMoment is the one snapshot, and the one fork of the gaps, that all frozen trees of a rows.Moment share.
type rowMoment struct {
	store *rowStore
	// These are nil if the store has failed. Every read then fails before it needs them.
	gaps  *gapSet
	state *pebble.Snapshot
}

func (s *rowStore) join(at *rows.Moment) *rowMoment {
	for _, pin := range at.Pins {
		if m, ok := pin.(*rowMoment); ok && m.store == s {
			return m
		}
	}
	m := &rowMoment{store: s}
	if s.Err() == nil {
		m.gaps, m.state = s.db.gaps.fork(), s.db.NewSnapshot()
	}
	at.Pins = append(at.Pins, m)
	return m
}

func (m *rowMoment) Release() {
	if m.state == nil {
		return
	}
	if err := m.state.Close(); err != nil {
		_ = m.store.db.fail(err) // The store keeps its error.
	}
}

func (t *rowTree) Freeze(at *rows.Moment) rows.Tree {
	return &frozenRows{moment: t.store.join(at), prefix: t.prefix}
}

type frozenRows struct {
	rows.Tree // nil, because only Get and Range may be called
	moment    *rowMoment
	prefix    treePrefix
}

func (f *frozenRows) Get(key []byte) (row []byte, found bool) {
	m := f.moment
	m.store.mustUse(func() (err error) {
		row, found, err = m.gaps.get(m.state, f.prefix.key(make([]byte, 0, treePrefixBytes+len(key)), key), nil)
		return err
	})
	return row, found
}

func (f *frozenRows) Range(span rows.Span) iter.Seq2[[]byte, []byte] {
	m := f.moment
	return func(yield func(key, row []byte) bool) {
		m.store.mustUse(func() error { return f.prefix.scan(m.gaps, m.state, span, yield) })
	}
}
