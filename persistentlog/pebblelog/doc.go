// Package pebblelog is a PersistentLog that stores the logs of all groups of a server in one Pebble database
// (github.com/cockroachdb/pebble/v2). One synced batch makes a whole Save durable.
//
// # Files
//
// A store is a directory. The file identity has the ids of the store, LOCK keeps a second process out, and pebble is
// the database. Every record of a group has the key (group, kind, index), big endian, so the records of a group are
// together and its blocks are in order. A block is one record, as the leader encoded it. The terms (the trail), the
// memberships and the bounds of the log are in separate records, which change in the same batches. So Load reads only
// those records and the last block. docs/format.md describes the bytes.
//
// # Writes
//
// Every write gets the next save number, is one Pebble batch, and is synced before the next one begins. Nothing is
// written without a sync. Compact only marks entries: the next batch removes them. Because of this order, Open can
// distinguish an interrupted write from damage. If a record of the write-ahead log cannot be read and another one
// follows it, the first one had been synced, so durable data is lost.
//
// # Failed writes
//
// Pebble uses a file system (fence.go) that remembers the first failure. After it nothing more reaches the disk, not
// even the removal of a file. So the directory stays as a crash at that moment would have left it, and every Save
// returns persistentlog.ErrFenced with the cause. Pebble alone would end the process, or continue and report success.
package pebblelog
