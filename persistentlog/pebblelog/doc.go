// Package pebblelog is a PersistentLog that stores the logs of all groups of a server in one Pebble database
// (github.com/cockroachdb/pebble/v2). One synced batch makes a whole Save durable.
//
// # Files
//
// A store is a directory. The file "identity" contains the store's ids, "LOCK" excludes other processes, and the
// subdirectory "pebble" contains the database. Keys have the form (group, kind, index) in big-endian order, so a
// group's records are adjacent and its blocks are sorted by index. Each block is one record, stored as the leader
// encoded it. The entry terms, memberships and log bounds are separate records that are updated in the same batches as
// the blocks. Load therefore reads only those records and the last block. docs/dev/internal-formats.md specifies the on-disk format.
//
// # Writes
//
// Every write is one Pebble batch with a sequential save number, and is synced before the next write begins. There are
// no unsynced writes: Compact only marks entries, and the next batch removes them. This ordering lets Open distinguish
// an interrupted write from damage. If an unreadable record in the write-ahead log is followed by another record, the
// unreadable record must have been synced, so durable data has been lost.
//
// # Failed writes
//
// On its own, Pebble reacts to a failed write by terminating the process, or by continuing and reporting success. This
// package therefore gives Pebble a file system wrapper (package pebblefence) that blocks all changes, including file removals,
// after the first failure. The directory remains as a crash at that moment would have left it, and every Save returns
// persistentlog.ErrFenced with the cause.
package pebblelog
