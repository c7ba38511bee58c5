package pebblestate

import (
	"bytes"
	"iter"

	"github.com/cockroachdb/pebble/v2"

	"github.com/oarlock/oarlock/internal/items"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/statemachine"
)

// A View reads one consistent state. It is valid until the function that received it returns, and only on its goroutine.
type View struct {
	db     *database
	reader pebble.Reader
	meta   meta
	gaps   *gapSet // of the state that reader sees

	// These fields cache the latest lookup. A command usually reads a key and then writes it, and the write needs the
	// old item again.
	lastKey, lastStored []byte
	lastFound           bool
}

// Get returns the value of a key. The caller owns the value.
func (v *View) Get(key []byte) (value []byte, found bool) {
	it, found := v.lookUp(key)
	return bytes.Clone(it.Value), found
}

// Due returns the cluster time at which a key expires. It returns 0 if the key does not exist or never expires.
func (v *View) Due(key []byte) int64 {
	it, _ := v.lookUp(key)
	return it.Due
}

// Scan iterates over the keys in the range [from, to) and their values, in bytewise order. A nil upper bound means that
// the range is unbounded. Do not modify the key and the value; they are valid only until the next iteration. A
// transaction may write during the scan, but the scan does not see those writes.
func (v *View) Scan(from, to []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for it := range v.scanItems(from, to) {
			if !yield(it.Key, it.Value) {
				return
			}
		}
	}
}

// Len returns the number of keys, in constant time.
func (v *View) Len() int { return int(v.meta.Count) }

// Hash returns a hash of all keys, values and expiry times, in constant time.
func (v *View) Hash() uint64 { return v.meta.Hash }

// Version returns the group's active version: 1, plus the number of Options.Migrations that have run.
func (v *View) Version() uint64 { return max(v.meta.Version, 1) }

// lookUp returns an item that is valid until the next use of the view.
func (v *View) lookUp(key []byte) (it items.Item, found bool) {
	if len(v.lastKey) == 0 || !bytes.Equal(v.lastKey[prefixBytes:], key) {
		v.lastKey = v.meta.Generation.key(v.lastKey[:0], spaceItems, key)
		var err error
		v.lastStored, v.lastFound, err = v.gaps.get(v.reader, v.lastKey, v.lastStored[:0])
		v.check(err)
	}
	if !v.lastFound {
		return it, false
	}
	return parseStored(key, v.lastStored), true
}

func (v *View) scanItems(from, to []byte) iter.Seq[items.Item] {
	g := v.meta.Generation
	lower, upper := g.key(nil, spaceItems, from), g.end(spaceItems)
	if to != nil {
		upper = g.key(nil, spaceItems, to)
	}
	return func(yield func(items.Item) bool) {
		v.scanStored(v.gaps.view(), lower, upper, func(key, stored []byte) bool { return yield(parseStored(key[prefixBytes:], stored)) })
	}
}

// scanStored calls the callback for every database key in the range [lower, upper). It stops if the callback returns false.
// gaps must be the zero value unless the range holds items or deadlines of the view's generation.
func (v *View) scanStored(gaps gapView, lower, upper []byte, each func(key, value []byte) bool) {
	v.check(gaps.scan(v.reader, rows.Span{From: lower, To: upper}, each))
}

// check panics if err is not nil, which stops the replica. It first marks the database as failed, so that the replica
// stops even if the application recovers from the panic.
func (v *View) check(err error) {
	if err != nil {
		panic(&statemachine.Broken{Err: v.db.fail(err)})
	}
}
