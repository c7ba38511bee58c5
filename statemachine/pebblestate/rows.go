package pebblestate

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/statemachine"
)

// rowStore keeps the rows of models in a database that does not outlive its server (design/tables.md#the-disk).
type rowStore struct {
	db       *database
	lastTree atomic.Uint64
}

func init() { diskrows.Open = openRows }

func openRows(dir string, o diskrows.Options) (rows.Store, io.Closer, error) {
	db, err := openDatabase(dir, Options{Logger: o.Logger, FS: o.FS, Share: o.Share, memtableBytes: o.MemtableBytes, sizes: o.Sizes, forRows: true})
	if err != nil {
		return nil, nil, err
	}
	s := &rowStore{db: db}
	return s, s, nil
}

// tuneForRows adapts the options to a database that is never opened again, and whose reads block commands.
func tuneForRows(p *pebble.Options) {
	p.DisableWAL = true
	for i := range p.Levels {
		p.Levels[i].BlockSize = 4 << 10
		p.Levels[i].Compression = func() *sstable.CompressionProfile { return sstable.NoCompression }
	}
}

// Close implements io.Closer.
func (s *rowStore) Close() error {
	s.db.closing.Store(true)
	return errors.Join(s.db.fence.Close(s.db.DB), s.db.lock.Close())
}

var errRowsClosed = errors.New("the tables on disk were closed together with their server")

// Err implements rows.Store. It does not wrap the cause, which could make a node repair its log.
func (s *rowStore) Err() error {
	switch {
	case s.db.fence.Failed():
		return fmt.Errorf("the tables on disk have failed: %s; check the disk and its free space, and then restart the server, "+
			"which rebuilds the tables from its snapshot and its log", s.db.fence.Cause().Error())
	case s.db.closing.Load():
		return errRowsClosed
	}
	return nil
}

// LoadBytesMax implements rows.Store.
func (s *rowStore) LoadBytesMax() int { return s.db.sizes.LoadBytes }

// use runs work unless the store has failed. It checks again afterwards, because a failed store only pretends to write.
func (s *rowStore) use(work func() error) error {
	if err := s.Err(); err != nil {
		return err
	}
	if err := work(); err != nil {
		_ = s.db.fail(err) // Err has the advice that fits rows.
	}
	return s.Err()
}

func (s *rowStore) mustUse(work func() error) {
	if err := s.use(work); err != nil {
		panic(&statemachine.Broken{Err: err})
	}
}

// NewTree implements rows.Store.
func (s *rowStore) NewTree() rows.Tree {
	return &rowTree{store: s, prefix: treePrefix(s.lastTree.Add(1)), staged: stagedTables{db: s.db}}
}

// A treePrefix begins the database keys of one tree.
type treePrefix uint64

const treePrefixBytes = 8

func (p treePrefix) key(out, key []byte) []byte {
	return append(binary.BigEndian.AppendUint64(out, uint64(p)), key...)
}

// from returns the range of the tree's database keys from a key on.
func (p treePrefix) from(key []byte) *pebble.IterOptions {
	return &pebble.IterOptions{LowerBound: p.key(nil, key), UpperBound: (p + 1).key(nil, nil)}
}

type rowTree struct {
	store  *rowStore
	prefix treePrefix
	staged stagedTables

	// These fields have the latest key, because a command usually reads a row and then writes it.
	lastKey, lastRow []byte
	lastFound        bool
}

func (t *rowTree) Get(key []byte) ([]byte, bool) {
	db := t.store.db
	t.store.mustUse(func() (err error) {
		if len(t.lastKey) > 0 && bytes.Equal(t.lastKey[treePrefixBytes:], key) {
			return nil
		}
		t.lastKey = t.prefix.key(t.lastKey[:0], key)
		t.lastRow, t.lastFound, err = db.gaps.get(db.DB, t.lastKey, t.lastRow[:0])
		return err
	})
	return t.lastRow, t.lastFound
}

func (t *rowTree) Set(key, row []byte) {
	db := t.store.db
	_, existed := t.Get(key)
	db.throttle(len(t.lastKey) + len(row))
	t.store.mustUse(func() error { return db.Set(t.lastKey, row, pebble.NoSync) })
	db.gaps.afterSet(t.lastKey, row, !existed)
	t.lastRow, t.lastFound = append(t.lastRow[:0], row...), true
}

func (t *rowTree) Delete(key []byte) {
	t.lastKey = t.prefix.key(t.lastKey[:0], key)
	t.lastRow, t.lastFound = t.lastRow[:0], false
	t.store.mustUse(func() error { return t.store.db.Delete(t.lastKey, pebble.NoSync) })
	t.store.db.gaps.afterDelete(t.lastKey)
}

func (t *rowTree) Range(span rows.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, row []byte) bool) {
		t.store.mustUse(func() error { return t.scan(span, yield) })
	}
}

func (t *rowTree) scan(span rows.Span, visit func(key, row []byte) bool) error {
	return t.prefix.scan(&t.store.db.gaps, t.store.db.DB, span, visit)
}

// scan visits a span of the tree in one state of the database, which has the given gaps.
func (p treePrefix) scan(gaps *gapSet, state pebble.Reader, span rows.Span, visit func(key, row []byte) bool) error {
	bounds := p.from(span.From)
	if span.To != nil {
		bounds.UpperBound = p.key(nil, span.To)
	}
	stored := rows.Span{From: bounds.LowerBound, To: bounds.UpperBound, Backward: span.Backward}
	return gaps.view().scan(state, stored, func(key, row []byte) bool {
		return visit(key[treePrefixBytes:], row)
	})
}

func (t *rowTree) Load(key, row []byte) error {
	t.lastKey = t.prefix.key(t.lastKey[:0], key)
	return t.store.use(func() error { return t.staged.add(t.lastKey, row) })
}

func (t *rowTree) FinishLoad() error {
	t.lastKey = nil
	return t.store.use(t.staged.ingest)
}

func (t *rowTree) Drop() {
	db, discardErr := t.store.db, t.staged.discard()
	_ = t.store.use(func() (err error) { // The store keeps its error.
		deleted := 0
		scanErr := t.scan(rows.Span{}, func(key, _ []byte) bool {
			deleted++
			err = db.Delete(t.prefix.key(nil, key), pebble.NoSync)
			return err == nil && deleted < db.sizes.SingleDeletes
		})
		if bounds := t.prefix.from(nil); err == nil && deleted == db.sizes.SingleDeletes {
			err = db.DeleteRange(bounds.LowerBound, bounds.UpperBound, pebble.NoSync)
		}
		return errors.Join(discardErr, scanErr, err)
	})
}

func (t *rowTree) View() (rows.View, error) {
	if err := t.store.Err(); err != nil {
		return nil, err
	}
	return &rowView{t.store, t.prefix, t.store.db.NewSnapshot()}, nil
}

type rowView struct {
	store  *rowStore
	prefix treePrefix
	state  *pebble.Snapshot
}

// Each reads the rows in parts, for the same reason as snapshot.checkedItems.
func (v *rowView) Each(visit func(key, row []byte) bool) (err error) {
	for next := []byte{}; next != nil && err == nil; {
		err = v.store.use(func() (err error) {
			next, err = v.visitPart(next, visit)
			return err
		})
	}
	return err
}

// visitPart returns the first key of the next part, or nil.
func (v *rowView) visitPart(from []byte, visit func(key, row []byte) bool) (next []byte, err error) {
	cursor, err := v.state.NewIter(v.prefix.from(from))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cursor.Close()) }()
	partBytes := 0
	for cursor.First(); cursor.Valid(); cursor.Next() {
		key := cursor.Key()[treePrefixBytes:]
		if partBytes > v.store.db.sizes.PartBytes {
			return bytes.Clone(key), nil
		}
		row, err := cursor.ValueAndErr()
		if err != nil || !visit(key, row) {
			return nil, err
		}
		partBytes += len(key) + len(row)
	}
	return nil, nil
}

func (v *rowView) Close() error { return v.state.Close() }
