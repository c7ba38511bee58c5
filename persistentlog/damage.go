package persistentlog

import "github.com/oarlock/oarlock/raft"

// DamageReporter is an optional interface through which a PersistentLog reports unreadable entries. It is for logs that
// read old entries on their own, for example to copy them, and cannot free the disk space if that fails. The server lists
// the damage as a problem, and compacts the group's log past it as soon as verified snapshots cover the entries.
type DamageReporter interface {
	// UnreadableEntries returns the known damage, with at most one item for each group. An item stays in the list until its
	// entries are compacted or replaced. The server calls this method after each Save, so it must not wait for the disk.
	// The caller does not change the slice.
	UnreadableEntries() []Unreadable
}

// Unreadable describes entries of one group that a log cannot read.
type Unreadable struct {
	Group raft.GroupID
	Last  raft.Index // the last unreadable entry
	Err   error      // the cause, with the file and the offset
}
