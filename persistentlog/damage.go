package persistentlog

import "github.com/oarlock/oarlock/raft"

// DamageReporter is an optional interface for a PersistentLog that reads old entries by itself, for example to copy
// them, and cannot free their disk space if they are unreadable. The server lists the damage as a problem, and compacts
// the group's log past it as soon as verified snapshots cover the entries.
type DamageReporter interface {
	// UnreadableEntries returns at most one item for each group, until the entries are compacted or replaced. The
	// server calls it after each Save, so it must not wait for the disk. The caller does not change the slice.
	UnreadableEntries() []Unreadable
}

// Unreadable describes entries of one group that a log cannot read.
type Unreadable struct {
	Group raft.GroupID
	Last  raft.Index // the last unreadable entry
	Err   error      // the cause, with the file and the offset
}
