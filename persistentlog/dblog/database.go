// Package dblog implements PersistentLog on top of an ordered key-value database that you provide, such as SQLite,
// RocksDB or LMDB. Implement Database, and test the implementation with package dbtest.
//
// Like the other logs, dblog keeps three files in a directory: the store's identity, a lock file, and the sync marker,
// which records the last acknowledged save. These files let it detect a database that is empty, belongs to a different
// store, or has lost completed writes. Every record has a checksum.
package dblog

// Database is a key-value store whose keys are sorted in bytes.Compare order. Keys are at most 64 bytes long. Keys and
// values are never empty. The log never calls methods concurrently. If the stored data is damaged, methods should
// return an error that matches persistentlog.ErrDamaged.
type Database interface {
	// Write deletes the keys in the ranges and then stores the records, in one transaction. When it returns nil, this
	// and all earlier transactions are durable. After an error the log calls only Close. The log does not modify the
	// bytes after the call.
	Write(deleted []Range, records []Record) error
	// Read returns records from the start of the range, in key order. It must return at least one record unless the
	// range is empty, and should stop once the total size of the values reaches bytesWanted. The log retains the
	// returned bytes but does not modify them.
	Read(keys Range, bytesWanted int) ([]Record, error)
	// Close closes the database. No method is called afterwards.
	Close() error
}

// Range is the half-open key range [From, To). From is less than To.
type Range struct{ From, To []byte }

// Record is a key-value pair.
type Record struct{ Key, Value []byte }

// Place identifies the database of one store. Either keep the database files in Dir, or use Name as a table name in a
// shared database.
type Place struct {
	// Dir is an existing directory that only this database uses.
	Dir string
	// Name is the id of the store, as 32 hexadecimal digits.
	Name string
	// Create is true for a new store. The database must then be empty.
	Create bool
}

// Opener opens a database.
type Opener func(Place) (Database, error)
