// Package persistentlog defines how a server stores its log. Package seglog is the default implementation. Package
// pebblelog stores the log in Pebble, and package memlog keeps it in memory for tests. If you write your own
// implementation, test it with package logtest.
//
// All groups on a server share one PersistentLog, so a single sync can cover writes from many groups. Snapshots are
// stored separately by Files, which works with every log implementation.
package persistentlog

import (
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/raft"
)

// PersistentLog stores the logs of all groups on one server. It stores entries in blocks (encoded runs of consecutive
// entries) and does not interpret them.
//
// Concurrency: calls to Save never overlap. Load, Blocks and Compact are called from other goroutines, concurrently
// with Save and with each other. Destroy never overlaps with another call for the same group. Close is called once,
// after all other calls have returned.
//
// Memory: the bytes of a block are immutable. The log may retain the blocks passed to Save. The caller may retain the
// blocks returned by Blocks and Load, so the log must not reuse their memory.
//
// Errors: if Save, Destroy or Compact fails, or any error matches ErrDamaged, the server stops all replicas that use
// this log and then calls only Close. The server never retries a failed Save, because once an fsync has failed, a later
// successful fsync does not prove that the data was written (Rebello et al., "Can Applications Recover from fsync
// Failures?", ATC 2020).
type PersistentLog interface {
	// Identity returns the ids with which the store was formatted.
	Identity() (Identity, error)

	// Groups returns all groups that were saved and not destroyed, in ascending order.
	Groups() ([]raft.GroupID, error)

	// Load returns the durable state of a group. For a group that was never saved, First and Next are 1, everything
	// else is zero, and there is no error.
	//
	// If data from a completed Save is missing or damaged, Load must return an error that matches ErrDamaged. If only
	// the end of the log is missing, Load may set State.Hard.Lost instead. Incomplete data from an interrupted Save is
	// discarded.
	Load(group raft.GroupID) (State, error)

	// Save stores all updates with one sync. When it returns nil, the updates are durable. After a crash, Load must see
	// each update either completely or not at all. One call may contain several updates for the same group; they must
	// be applied in order.
	Save(updates []Update) error

	// Blocks returns blocks that contain the entries in the range [from, to), in order and without gaps. The first
	// block must begin exactly at the start of the range, and the last block must not extend past its end (see
	// Block.Clip). Blocks stops early when the total size reaches maxBytes or the log ends, but returns at least one
	// block.
	//
	// The result must be a consistent view of the log, even during a concurrent Save: each block's chain hash must
	// continue from the previous block.
	//
	// The error matches ErrCompacted if the range starts before the first log entry, ErrUnavailable if the range is
	// empty or starts after the last entry, and ErrDamaged if the stored data is damaged.
	Blocks(group raft.GroupID, from, to raft.Index, maxBytes int) ([]raft.Block, error)

	// Compact removes a group's entries up to and including the given index. The removal need not be durable when
	// Compact returns. The log may keep some of these entries, provided that both Load and Blocks report them. The
	// server calls Compact only after saving a pointer to a snapshot that covers the entries. If the entries were
	// already removed, Compact does nothing.
	Compact(group raft.GroupID, through raft.Index) error

	// Destroy removes all data of a group durably. If there is no such group, it does nothing.
	Destroy(group raft.GroupID) error

	// Close closes the log. Saved data remains durable.
	Close() error
}

// Identity identifies a store by its cluster id, server id and store id. It never changes.
type Identity struct {
	Cluster raft.ClusterID
	Server  raft.ServerID
	Store   raft.StoreID
}

// Update is one atomic change to a group's state. Fields that are nil, empty or zero are ignored.
//
// An update that violates one of the following rules is a bug in the caller. Save must reject it with ErrBadUpdate
// before writing any update from the same call. Use Validate to check the rules:
//
//   - The term, the commit index and the snapshot index never decrease. Once cast, a vote never changes within a term.
//   - Hard.Lost is never cleared. A complete bootstrap record (Birth) never changes.
//   - Blocks have no gaps, their terms never decrease, and they never overwrite an entry that is committed or covered
//     by the snapshot.
//   - The index and term of a snapshot taken by this server match an entry in the log.
type Update struct {
	Group raft.GroupID
	// Hard replaces the stored term and vote.
	Hard *raft.HardState
	// Birth replaces the group's bootstrap record.
	Birth *raft.Birth
	// Blocks are appended to the log, in order and without gaps. If the first block begins before the end of the log,
	// all existing entries from that index on are removed first. A new log starts at index 1. After a snapshot is
	// installed, the log starts at the snapshot's index + 1.
	Blocks []raft.Block
	// Snapshot replaces the snapshot pointer, which is the metadata of the newest snapshot. The snapshot file is
	// already durable. A sync point (SnapshotMeta.IsSyncPoint) has no file, and is stored like any other pointer.
	Snapshot *raft.SnapshotMeta
	// Installed is true if Snapshot was received from another server. Save must then discard the group's entire log as
	// part of the same atomic change. The log restarts at Snapshot.Index + 1. If the update contains Blocks, they begin
	// at that index.
	Installed bool
	// Commit is an index that is known to be committed, or 0.
	Commit raft.Index
}

// State is the durable state of a group, as Load returns it.
type State struct {
	// Birth is the group's last saved bootstrap record. If none was saved, its list of voters is empty.
	Birth raft.Birth
	// Hard contains the last saved term and vote. If the log detects that acknowledged saves are missing from its end,
	// it sets Hard.Lost for every group, including new groups, and keeps doing so after every restart. The server does
	// not vote or acknowledge entries in a group that has Hard.Lost set.
	Hard raft.HardState
	// Commit is the last saved Update.Commit. Installing a snapshot whose index is below Commit lowers Commit to that
	// index.
	Commit raft.Index
	// First and Next are the bounds of the log: it holds the entries from First to Next - 1. For a new group, both are
	// 1. Right after a snapshot is installed, both are Snapshot.Index + 1.
	First, Next raft.Index
	// Trail lists the terms of the entries from First to Next - 1, as runs of entries with the same term. The first run
	// begins at First.
	Trail []raft.TermRun
	// Memberships lists the log's membership blocks, in index order.
	Memberships []raft.Block
	// Snapshot is the last saved Update.Snapshot.
	Snapshot raft.SnapshotMeta
	// Time is the cluster time of the last block, and Chain is the chain hash after the last entry. If the log is
	// empty, both are taken from the snapshot.
	Time  int64
	Chain uint64
}

// SaveBytesMax is the maximum total size of the blocks in one call to Save, so a log can safely buffer a whole call in
// memory. The limit may be exceeded only by a call that contains a single block.
const SaveBytesMax = 4 << 20

// Errors returned by a PersistentLog. Implementations wrap them, adding the affected path or group, and advice on how
// to recover.
var (
	// ErrDamaged means that data of a completed Save is missing or damaged.
	ErrDamaged = errors.New("persistentlog: damaged")
	// ErrTailLost means that acknowledged saves are missing at the end of the log, and that the log cannot be used
	// without them. It matches ErrDamaged too.
	ErrTailLost = fmt.Errorf("%w: acknowledged saves are missing at the log's end", ErrDamaged)
	// ErrCompacted means that the index is before the first entry in the log.
	ErrCompacted = errors.New("persistentlog: compacted")
	// ErrUnavailable means that the index is past the last entry in the log.
	ErrUnavailable = errors.New("persistentlog: past the end of the log")
	// ErrNotFormatted means that there is no store in the directory. If there was one, check that its disk is mounted.
	ErrNotFormatted = errors.New("persistentlog: not formatted")
	// ErrFormatted means that there is already a store in the directory. The existing store was not changed.
	ErrFormatted = errors.New("persistentlog: already formatted")
	// ErrInUse means that the store is already open, usually in another process.
	ErrInUse = errors.New("persistentlog: in use")
	// ErrFormatVersion means that a newer version of oarlock wrote the store.
	ErrFormatVersion = errors.New("persistentlog: format is newer than this version")
	// ErrFenced means that an earlier write failed. The log accepts no more writes until it is opened again.
	ErrFenced = errors.New("persistentlog: stopped after a failed write")
	// ErrClosed means that the log was closed.
	ErrClosed = errors.New("persistentlog: closed")
	// ErrBadUpdate means that an update breaks the rules of Update. Nothing was written.
	ErrBadUpdate = errors.New("persistentlog: update breaks the log's rules")
)

// Snapshots stores snapshots. The type Files implements it and is used with every kind of log. The interface exists so
// that a simulator can replace Files. All methods may be called from any goroutine.
type Snapshots interface {
	// Create starts writing a snapshot. Only one writer may be open at a time for a given group and index.
	//
	// If meta.Size and meta.Checksum are zero, this server is taking the snapshot, and Commit computes both values.
	// Otherwise the snapshot is being transferred from another server. Create then resumes an earlier transfer of the
	// same snapshot (see SnapshotMeta.Same), if any, and removes the group's other unfinished transfers.
	Create(meta raft.SnapshotMeta) (SnapshotWriter, error)

	// Open returns a reader for a committed snapshot, starting at offset. The error matches ErrNoSnapshot if the
	// snapshot does not exist. If the content is damaged, Read returns an error that matches ErrDamaged, at the latest
	// when it reaches the last byte. A snapshot is never removed while it is open.
	Open(meta raft.SnapshotMeta, offset int64) (io.ReadCloser, error)

	// List returns the committed snapshots of a group, newest first. It checks their headers, but not their content. If
	// a header is damaged, List leaves the snapshot out, and returns the others together with an error.
	List(group raft.GroupID) ([]raft.SnapshotMeta, error)

	// Remove deletes a snapshot, whether it is committed or only partly transferred. If the snapshot is open, deletion
	// is deferred until it is closed. If the snapshot does not exist, Remove does nothing.
	Remove(meta raft.SnapshotMeta) error
}

// SnapshotWriter writes one snapshot. Use it on one goroutine at a time.
type SnapshotWriter interface {
	io.Writer
	// Offset returns the number of bytes written so far. An interrupted transfer resumes at this offset.
	Offset() int64
	// Commit makes the snapshot durable and returns its metadata with Size and Checksum filled in. If a transferred
	// snapshot does not have the expected size and checksum, Commit deletes it and returns an error that matches
	// ErrDamaged.
	Commit() (raft.SnapshotMeta, error)
	// Abort stops writing without committing the snapshot. If keep is true and the snapshot is being transferred from
	// another server, the partial data is kept so that the transfer can resume. Otherwise the data is deleted.
	Abort(keep bool) error
}

// OpenBlock decodes a stored block and verifies its checksum. It is a helper for log implementations. The block shares
// memory with the record argument. Any error matches ErrDamaged.
func OpenBlock(record []byte) (raft.Block, error) {
	b, err := raft.ParseBlock(record)
	if err != nil {
		return raft.Block{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return b, nil
}
