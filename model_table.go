package oarlock

import (
	"iter"
	"reflect"

	"github.com/oarlock/oarlock/internal/typed"
)

// A Table is a collection of rows in key order, for a model with many records. Unlike a map, it adds nothing to the pause
// of a snapshot, a state check or an activation, and a setting moves it to disk. See docs/go/tables.md.
//
// Make it a field of the state's outermost struct, and never assign to that field. A key is a string, an integer, a float,
// a bool, a time.Time, a byte array, or a struct of those, which sorts field by field. Floats compare as in cmp.Compare: both
// zeros are one key, and so are all NaNs, which sort first. The manual lists the types that a row can have. Rows are copies,
// so a change needs Put.
//
// Use a table only while the model runs your function, and from one goroutine at a time, also for reading. The zero value
// is an empty table, which works without a model in unit tests.
type Table[K comparable, V any] typed.Table[K, V]

// Get returns a copy of the row with the given key. If there is none, it returns the zero value and false.
func (t *Table[K, V]) Get(key K) (row V, found bool) { return typed.Get[K, V](t.open(), key) }

// Put stores a copy of row, in place of any row with the same key.
//
// Put fails if the table is not active yet, if an encoding method of the row fails, if the key exceeds 64 KiB or a
// field 16 MiB, if a recursive row exceeds 100 levels or a million nested values, or if a protobuf message has unknown fields,
// extensions or new text that is not UTF-8. The command then ends there, and its caller gets a *Refused. Its earlier changes
// stay, unless the model is atomic.
func (t *Table[K, V]) Put(key K, row V) {
	t.open().Put(reflect.ValueOf(&key).Elem(), reflect.ValueOf(&row).Elem())
}

// Delete removes the row with the given key, and reports whether there was one.
func (t *Table[K, V]) Delete(key K) bool { return t.open().Delete(reflect.ValueOf(&key).Elem()) }

// Len returns the number of rows, in constant time.
func (t *Table[K, V]) Len() int { return t.open().Len() }

// Clear removes all rows, in constant time.
func (t *Table[K, V]) Clear() { t.open().Clear() }

// Active reports whether the table can store rows. A new table becomes active at the same entry on all servers.
func (t *Table[K, V]) Active() bool { return t.open().Active() }

// All yields the rows in key order. As with a map, the loop may change the table: it gets each row once, with its current
// value, and skips the rows that it has deleted. It does not get new keys.
func (t *Table[K, V]) All() iter.Seq2[K, V] { return (*typed.Table[K, V])(t).Scan(nil) }

// From is like All, but skips the rows whose keys are less than first.
func (t *Table[K, V]) From(first K) iter.Seq2[K, V] { return (*typed.Table[K, V])(t).Scan(&first) }

// Prefix selects the rows whose keys have the same first fields as key. See Range.Prefix.
func (t *Table[K, V]) Prefix(key K, fields int) Range[K, V] { return t.whole().Prefix(key, fields) }

// StartsWith selects the rows whose keys begin with a text, as in StartsWith("jobs/", 1). See Range.StartsWith.
func (t *Table[K, V]) StartsWith(key K, fields int) Range[K, V] {
	return t.whole().StartsWith(key, fields)
}

// AtLeast selects the rows whose keys are not less than key.
func (t *Table[K, V]) AtLeast(key K) Range[K, V] { return t.whole().AtLeast(key) }

// Below selects the rows whose keys are less than key.
func (t *Table[K, V]) Below(key K) Range[K, V] { return t.whole().Below(key) }

// Keys is like All, but yields only the keys, and decodes no row.
func (t *Table[K, V]) Keys() iter.Seq[K] { return t.whole().Keys() }

// Backward selects all rows, in descending order.
func (t *Table[K, V]) Backward() Range[K, V] { return t.whole().Backward() }

// A Page is a part of a table's rows. It can be the result of a query.
type Page[K comparable, V any] struct {
	Keys []K
	Rows []V    // Rows[i] has the key Keys[i]
	Next string // the cursor of the next page, or "" after the last
}

// Page returns up to rowsMax rows, from a cursor on. The first page has an empty cursor. of is a Range of this table or of one of
// its indexes, or nil for all rows in key order. In a query, a page also ends before half of the limit on results, but not
// before its first row.
//
// Commands may run between two pages. A row that keeps its place in the range appears exactly once. A cursor is text that is safe
// in a URL. It is not secret: it holds the next row's keys. Page fails if rowsMax is less than 1, or if the cursor is malformed or
// belongs to another table, index, prefix or direction. A command cannot tell apart two indexes with the same type of key.
func (t *Table[K, V]) Page(of interface{ selection() *typed.Selection }, cursor string, rowsMax int) (page Page[K, V], err error) {
	if of == nil {
		of = t.whole()
	}
	page.Next, err = t.open().Page(of.selection(), cursor, rowsMax, reflect.ValueOf(&page.Keys).Elem(), reflect.ValueOf(&page.Rows).Elem())
	return page, err
}

func (t *Table[K, V]) open() *typed.OpenTable { return (*typed.Table[K, V])(t).Open() }

func (t *Table[K, V]) whole() Range[K, V] { return Range[K, V](t.open().Range()) }

// A Range selects rows of a table, or entries of an index, for a loop. Like its table, it is valid only while the model
// runs your function.
type Range[K comparable, V any] typed.Range

func (r Range[K, V]) selection() *typed.Selection { return typed.Select[K, V](typed.Range(r)) }

// Prefix selects the keys that equal key in the given number of leading fields, in place of an earlier prefix. It compares
// whole fields; for the beginning of a string, use StartsWith. A key that is not a struct has one field. Prefix panics if the
// key has fewer fields. Over a table's whole string key it could select only one row, so it fails there, as Put does.
func (r Range[K, V]) Prefix(key K, fields int) Range[K, V] {
	return Range[K, V](typed.Range(r).Prefix(reflect.ValueOf(&key).Elem(), fields))
}

// StartsWith is like Prefix, but the last of the fields is a string, which need only begin with that of key. It panics if
// that field is not a string.
//
// An index keeps only the first 65,504 bytes of a string that it shortens, so a longer beginning does not find that string.
func (r Range[K, V]) StartsWith(key K, fields int) Range[K, V] {
	return Range[K, V](typed.Range(r).StartsWith(reflect.ValueOf(&key).Elem(), fields))
}

// AtLeast leaves out the keys that are less than key, in either direction. It replaces an earlier AtLeast.
func (r Range[K, V]) AtLeast(key K) Range[K, V] {
	return Range[K, V](typed.Range(r).AtLeast(reflect.ValueOf(&key).Elem()))
}

// Below leaves out key and all greater keys, in either direction. It replaces an earlier Below.
func (r Range[K, V]) Below(key K) Range[K, V] {
	return Range[K, V](typed.Range(r).Below(reflect.ValueOf(&key).Elem()))
}

// Backward selects the descending order.
func (r Range[K, V]) Backward() Range[K, V] { return Range[K, V](typed.Range(r).Backward()) }

// All yields the range. The loop may change the table, as in Table.All. In an index it yields only current entries. A row
// that moves within the range before its turn still comes: at its new place, or at its old one if that is later.
func (r Range[K, V]) All() iter.Seq2[K, V] { return typed.Scan[K, V](typed.Range(r), nil) }

// From is like All, but skips the keys that come before first in the range's order.
func (r Range[K, V]) From(first K) iter.Seq2[K, V] { return typed.Scan[K, V](typed.Range(r), &first) }

// Keys is like All, but yields only the keys, and decodes no row.
func (r Range[K, V]) Keys() iter.Seq[K] { return typed.Keys[K, V](typed.Range(r)) }

// Count returns the number of rows or entries in the range. It visits each of them, but decodes none.
func (r Range[K, V]) Count() int { return typed.Range(r).Count() }
