package pebblestate

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"
)

// flushSpaceMemtables is about the most that a flush and the compaction after it write, in memtables.
const flushSpaceMemtables = 8

// FlushDurable is for the server, which calls it before it deletes the log entries up to through. It makes their state
// independent of Pebble's write-ahead logs, which a job that cleans up *.log files may delete. On a nearly full disk it does
// nothing, because only the deletion of those entries can free space.
//
// Commands continue during the call. A type that wraps Machine without embedding it should forward this method.
func (m *Machine) FlushDurable(through uint64) error {
	return m.use(func() error {
		flushed, err := m.db.flushedIndex()
		if err != nil || flushed >= through {
			return err
		}
		return m.db.flushIfSpace()
	})
}

// flushedIndex returns the last entry that the tables include.
func (d *database) flushedIndex() (index uint64, err error) {
	cursor, err := d.NewIter(&pebble.IterOptions{LowerBound: metaKey, UpperBound: []byte{spaceMeta + 1}, OnlyReadGuaranteedDurable: true})
	if err != nil {
		return 0, d.fail(err)
	}
	var flushed meta
	if cursor.First() {
		flushed, err = parseMeta(cursor.Value())
	}
	if err := errors.Join(err, cursor.Close()); err != nil {
		return 0, d.fail(err)
	}
	return flushed.Index, nil
}

// flushIfSpace flushes unless that could fill the disk, which would stop the replica.
func (d *database) flushIfSpace() error {
	needed := min(d.Metrics().DiskSpaceUsage(), flushSpaceMemtables*uint64(d.memtableBytes))
	// Some file systems cannot report their free space. If the disk has failed instead, the flush says so.
	if usage, err := d.disk.GetDiskUsage(d.dir); err == nil && usage.TotalBytes > 0 && usage.AvailBytes < needed {
		return nil
	}
	return d.flush()
}

// flush moves all committed transactions from the write-ahead logs into tables.
func (d *database) flush() error {
	if err := d.Flush(); err != nil {
		return d.fail(err)
	}
	return d.err()
}
