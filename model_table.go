package oarlock

import (
	"iter"

	"github.com/oarlock/oarlock/internal/typed"
)

// A Table is a collection of rows in key order, for a model with many records. Unlike a map, it adds nothing to the pause
// of a snapshot, a state check or an activation, and a setting moves it to disk. See docs/go/tables.md.
//
// Make it a field of the state's outermost struct, and never assign to that field. A key is a string, an integer, a
// time.Time, a byte array, or a struct of those, which sorts field by field. A row has any type that a state can hold,
// except a recursive one. Rows are copies, so a change needs Put.
//
// Use a table only while the model runs your function, and from one goroutine at a time, also for reading. The zero value
// is an empty table, which works without a model in unit tests.
type Table[K comparable, V any] typed.Table[K, V]

// Get returns a copy of the row with the given key. If there is none, it returns the zero value and false.
func (t *Table[K, V]) Get(key K) (row V, found bool) { return (*typed.Table[K, V])(t).Get(key) }

// Put stores a copy of row, in place of any row with the same key.
//
// Put fails if the table is not active yet, if an encoding method of the row fails, or if the key exceeds 64 KiB or a
// field 16 MiB. The command then ends there, and its caller gets a *Refused. Its earlier changes stay, unless the model
// is atomic.
func (t *Table[K, V]) Put(key K, row V) { (*typed.Table[K, V])(t).Put(key, row) }

// Delete removes the row with the given key, and reports whether there was one.
func (t *Table[K, V]) Delete(key K) bool { return (*typed.Table[K, V])(t).Delete(key) }

// Len returns the number of rows, in constant time.
func (t *Table[K, V]) Len() int { return (*typed.Table[K, V])(t).Len() }

// Clear removes all rows, in constant time.
func (t *Table[K, V]) Clear() { (*typed.Table[K, V])(t).Clear() }

// All yields the rows in key order, as they were when the loop began. The loop may change the table.
func (t *Table[K, V]) All() iter.Seq2[K, V] { return (*typed.Table[K, V])(t).Scan(nil) }

// From is like All, but skips the rows whose keys are less than first.
func (t *Table[K, V]) From(first K) iter.Seq2[K, V] { return (*typed.Table[K, V])(t).Scan(&first) }
