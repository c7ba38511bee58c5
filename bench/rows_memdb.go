package main

import (
	"fmt"

	"github.com/hashicorp/go-memdb"
)

const (
	memdbTable  = "hosts"
	memdbByName = "id" // go-memdb requires this name.
	memdbOwners = "0"  // The other indexes are named by their positions in hostIndexes.
)

// memdbKey is an indexer without reflection, which is faster than memdb.StringFieldIndex.
type memdbKey func(object any) string

func terminated(key string) []byte { return append(append(make([]byte, 0, len(key)+1), key...), 0) }

// FromObject implements memdb.SingleIndexer.
func (k memdbKey) FromObject(object any) (bool, []byte, error) {
	return true, terminated(k(object)), nil
}

// FromArgs implements memdb.Indexer.
func (memdbKey) FromArgs(args ...any) ([]byte, error) { return terminated(args[0].(string)), nil }

// memdbHosts keeps the rows as objects, and returns them without a copy.
type memdbHosts[V any] struct {
	rowForm[V]
	database *memdb.MemDB
	reading  *memdb.Txn
}

func newMemdbHosts[V any](form rowForm[V], count int) (s *memdbHosts[V], err error) {
	s = &memdbHosts[V]{rowForm: form}
	i := 0
	s.database, _, err = s.newDatabase(1, func() any {
		if i == count {
			return nil
		}
		i++
		return form.rowOf(newHost(i - 1))
	})
	return s, err
}

// newDatabase inserts the results of next in one transaction, until one is nil.
func (s *memdbHosts[V]) newDatabase(indexCount int, next func() any) (database *memdb.MemDB, count int, err error) {
	byName := memdbKey(func(object any) string { return s.hostOf(object.(V)).Name })
	indexes := map[string]*memdb.IndexSchema{memdbByName: {Name: memdbByName, Unique: true, Indexer: byName}}
	for i, key := range hostIndexes[:indexCount] {
		name := fmt.Sprint(i)
		indexes[name] = &memdb.IndexSchema{Name: name, Indexer: memdbKey(func(object any) string { return key(s.hostOf(object.(V))) })}
	}
	database, err = memdb.NewMemDB(&memdb.DBSchema{Tables: map[string]*memdb.TableSchema{memdbTable: {Name: memdbTable, Indexes: indexes}}})
	if err != nil {
		return nil, 0, err
	}
	writing := database.Txn(true)
	for object := next(); object != nil; object = next() {
		if err := writing.Insert(memdbTable, object); err != nil {
			return nil, 0, err
		}
		count++
	}
	writing.Commit()
	return database, count, nil
}

func (s *memdbHosts[V]) read(query func(hostReader) error) error {
	s.reading = s.database.Txn(false)
	return query(s)
}

func (s *memdbHosts[V]) rowIn(txn *memdb.Txn, name string) (row V, err error) {
	object, err := txn.First(memdbTable, memdbByName, name)
	if err != nil {
		return row, err
	}
	row, found := object.(V)
	if !found {
		return row, fmt.Errorf("the row %s is missing", name)
	}
	return row, nil
}

func (s *memdbHosts[V]) get(name string, visit func(int64)) error {
	row, err := s.rowIn(s.reading, name)
	if err == nil {
		visit(s.hostOf(row).Seen)
	}
	return err
}

func (s *memdbHosts[V]) scan(from string, limit int, visit func(int64)) error {
	objects, err := s.reading.LowerBound(memdbTable, memdbByName, from)
	for ; err == nil && limit > 0; limit-- {
		object := objects.Next()
		if object == nil {
			break
		}
		visit(s.hostOf(object.(V)).Seen)
	}
	return err
}

func (s *memdbHosts[V]) find(owner string, visit func(int64)) error {
	objects, err := s.reading.Get(memdbTable, memdbOwners, owner)
	if err != nil {
		return err
	}
	for object := objects.Next(); object != nil; object = objects.Next() {
		visit(s.hostOf(object.(V)).Seen)
	}
	return nil
}

func (s *memdbHosts[V]) move(name, owner string) error {
	writing := s.database.Txn(true)
	defer writing.Abort()
	row, err := s.rowIn(writing, name)
	if err != nil {
		return err
	}
	if err := writing.Insert(memdbTable, s.withOwner(row, owner)); err != nil {
		return err
	}
	writing.Commit()
	return nil
}

// restore inserts the existing objects, so it does not pay for decoding a snapshot.
func (s *memdbHosts[V]) restore() (int, error) {
	objects, err := s.database.Txn(false).Get(memdbTable, memdbByName)
	if err != nil {
		return 0, err
	}
	_, count, err := s.newDatabase(len(hostIndexes), objects.Next)
	return count, err
}
