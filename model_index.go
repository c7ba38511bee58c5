package oarlock

import (
	"fmt"
	"iter"
	"path"
	"runtime"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/typed"
)

// An Index finds the rows of a Table[K, V] by keys of the type I. Each server derives it from the rows, so it is in no
// snapshot, and a release can add or remove it without a version. An Index holds no data itself. See docs/go/tables.md.
type Index[I, K comparable, V any] struct{ indexer *typed.Indexer }

// NewIndex declares an index, typically in a package variable. The function returns a row's keys in the index: none, one or
// several. It gets the row as Get returns it, and must depend on nothing else. If it panics, the row is stored, but has no
// keys in this index, and the status gets a note. If commands read the index, a change of the function changes those commands.
//
// A key may have any size. But the index replaces the end of a string of more than 64 KiB with a hash, and loops yield that
// form. NewIndex panics unless I is a type that a table's key can have.
func NewIndex[I, K comparable, V any](keys func(key K, row V) []I) *Index[I, K, V] {
	if keys == nil {
		panic("oarlock: NewIndex: the function is nil")
	}
	_, file, line, _ := runtime.Caller(1) // There always is a caller.
	indexer, err := typed.NewIndexer(keys, fmt.Sprintf("%s:%d", path.Base(file), line), apply.ProcessBuild)
	if err != nil {
		panic("oarlock: NewIndex: " + err.Error())
	}
	return &Index[I, K, V]{indexer}
}

// Indexed returns an empty table that keeps the given indexes, which come from NewIndex. Put it into a model's empty state.
//
// Any other index of the table gives the same results, but each loop over it reads all rows, and the status gets a note.
func Indexed[K comparable, V any](indexes ...interface {
	indexerFor(*Table[K, V]) *typed.Indexer
},
) Table[K, V] {
	var indexers []*typed.Indexer
	for _, index := range indexes {
		indexers = append(indexers, index.indexerFor(nil))
	}
	return Table[K, V](typed.Indexed[K, V](indexers))
}

// indexerFor has a parameter so that the compiler checks the table's types.
func (x *Index[I, K, V]) indexerFor(*Table[K, V]) *typed.Indexer { return x.indexer }

// Of selects all entries of the index: pairs of a key in the index and a key in the table, sorted by both.
func (x *Index[I, K, V]) Of(table *Table[K, V]) Range[I, K] {
	return Range[I, K](table.open().IndexRange(x.indexer))
}

// Find yields the keys of the rows that have the given key in the index, in the table's order. The loop may change the
// table, and skips the rows that no longer have that key.
func (x *Index[I, K, V]) Find(table *Table[K, V], key I) iter.Seq[K] {
	return typed.Find[I, K](typed.Range(x.Of(table)), key)
}
