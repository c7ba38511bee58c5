// Package dblog implements PersistentLog on a database with ordered keys that you provide, such as SQLite, RocksDB or
// LMDB. Implement Database, and check it with package dbtest.
//
// The log has a directory like every other log, with the identity, the lock and the witness. So it notices a database
// that is empty, belongs to another store, or has lost completed writes. Every record has a checksum.
package dblog

// Database stores values under keys, which it orders as bytes.Compare does. Keys have at most 64 bytes. Neither keys
// nor values are empty. The log calls one method at a time. An error should match persistentlog.ErrDamaged if the
// stored data is damaged.
type Database interface {
	// Write deletes the keys in the ranges and then stores the records, in one transaction. When it returns nil, this
	// and all earlier transactions are durable. After an error the log calls only Close. The log does not modify the bytes
	// after the call.
	Write(deleted []Range, records []Record) error
	// Read returns the first records of a range, in order: at least one, unless the range has none. It should stop
	// when their values total bytesWanted bytes. The log keeps the bytes, and does not change them.
	Read(keys Range, bytesWanted int) ([]Record, error)
	// Close is the last call.
	Close() error
}

// Range has the keys from From up to, and not including, To. From is smaller than To.
type Range struct{ From, To []byte }

// Record is a key with its value.
type Record struct{ Key, Value []byte }

// Place identifies the database of one store. Keep its files in Dir, or use Name for a table of a larger database.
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
