// Package persistentlog defines how a server stores its log. Package seglog is the default implementation.
// Package pebblelog stores the log in Pebble, and memlog in memory, for tests. If you write your own, check it with
// package logtest.
//
// A server has one PersistentLog for all its groups, so that they share syncs. It keeps snapshots in separate files:
// Files in this package stores them for every log.
package persistentlog

import (
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/raft"
)

// PersistentLog stores the logs of all groups of one server. It does not interpret the entries in the blocks.
//
// Goroutines: Save is called by one goroutine at a time. Load, Blocks and Compact are called by other goroutines, at
// the same time as Save and each other. Destroy is never called at the same time as another method for the same group.
// Close is called once, after all other calls have returned.
//
// Bytes: nobody ever changes the bytes of a block. The log may keep the blocks that Save receives. The caller may keep
// the blocks that Blocks and Load return, so the log must not reuse their memory.
//
// Errors: after an error of Save, Destroy or Compact, or an error that matches ErrDamaged, the server stops all
// replicas on this log, and calls only Close. It never repeats a failed Save: after a failed fsync, a successful one
// proves nothing (Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020).
type PersistentLog interface {
	// Identity returns the ids with which the store was formatted.
	Identity() (Identity, error)

	// Groups returns all groups that were saved and not destroyed, in ascending order.
	Groups() ([]raft.GroupID, error)

	// Load returns the durable state of a group. For a group that was never saved, First and Next are 1, everything else
	// is zero, and there is no error.
	//
	// If data from a completed Save is missing or damaged, Load must report the loss: it returns an error that
	// matches ErrDamaged, or, if only the end of the log is missing, sets State.Hard.Lost. It drops the incomplete data of
	// a Save that was interrupted.
	Load(group raft.GroupID) (State, error)

	// Save stores all updates with one sync. When it returns nil, they are durable. After a crash, Load must see each
	// update either completely or not at all. A group may have several updates in one call: apply them in their order.
	Save(updates []Update) error

	// Blocks returns blocks with the entries from index from to index to - 1, in order and without gaps. The first block
	// begins exactly at from, and the last one does not go past to (see Block.Clip). Blocks stops once the total size
	// reaches maxBytes, and returns at least one block. If to is past the end of the log, it stops at the end.
	//
	// All blocks are from the same state of the log, even if Save changes it meanwhile: each block's chain hash continues
	// that of the one before.
	//
	// The error matches ErrCompacted if from is before the first entry of the log, ErrUnavailable if from is past the last
	// one or the range is empty, and ErrDamaged if the stored data is damaged.
	Blocks(group raft.GroupID, from, to raft.Index, maxBytes int) ([]raft.Block, error)

	// Compact removes the entries of a group up to and including through. It need not be durable when Compact returns, and
	// the log may keep some of these entries if Load and Blocks both see them. Before the call, the server has already
	// saved a snapshot pointer whose index is at least through. If the entries are already removed, Compact does
	// nothing.
	Compact(group raft.GroupID, through raft.Index) error

	// Destroy removes all data of a group durably. If there is no such group, it does nothing.
	Destroy(group raft.GroupID) error

	// Close closes the log. What Save stored stays durable.
	Close() error
}

// Identity has the ids of a store, which never change: those of its cluster, its server and the store itself.
type Identity struct {
	Cluster raft.ClusterID
	Server  raft.ServerID
	Store   raft.StoreID
}

// Update is one atomic change of a group. A field that is nil, empty or zero changes nothing.
//
// Save must refuse an update that breaks one of these rules with ErrBadUpdate, before it writes any update of that
// call. Such an update is a bug in the caller. Validate checks the rules:
//
//   - The term, the commit index and the index of the snapshot never decrease. There is one vote in a term.
//   - Hard.Lost never becomes false again. A complete Birth never changes.
//   - Blocks have no gaps, their terms never decrease, and they replace no entry that is committed or in the snapshot.
//   - A snapshot that the server has taken itself ends in the log, with the term that the log has there.
type Update struct {
	Group raft.GroupID
	// Hard replaces term and vote.
	Hard *raft.HardState
	// Birth replaces the record of the group's bootstrap.
	Birth *raft.Birth
	// Blocks continue the log, in order and without gaps. If the first one begins before the end of the log, it replaces
	// all entries from there on. In a new log the first block begins at 1, after an installed snapshot at its index + 1.
	Blocks []raft.Block
	// Snapshot replaces the pointer to the newest snapshot. The snapshot's file is already durable.
	Snapshot *raft.SnapshotMeta
	// Installed is true if Snapshot came from another server. In that case, remove the whole log of the group in the
	// same atomic change. The log continues at Snapshot.Index + 1, with Blocks if there are any.
	Installed bool
	// Commit is an index that is known to be committed, or 0.
	Commit raft.Index
}

// State is the durable state of a group, as Load returns it.
type State struct {
	// Birth is the last saved record of the group's bootstrap. It has no voters if there is none.
	Birth raft.Birth
	// Hard has the last saved term and vote. If the log itself detects that acknowledged saves are missing at its end,
	// it sets Hard.Lost for every group, even a new one, at this start and all later ones. The server does not vote or
	// acknowledge entries in such a group.
	Hard raft.HardState
	// Commit is the last saved Update.Commit. An installed snapshot reduces it to the snapshot's index.
	Commit raft.Index
	// First and Next are the bounds of the log: it holds the entries from First to Next - 1. Both are 1 for a new
	// group, and Snapshot.Index + 1 after an installed snapshot.
	First, Next raft.Index
	// Trail has the terms of the entries from First to Next - 1. Its first run begins at First.
	Trail []raft.TermRun
	// Memberships are the blocks of the log with a membership, in order.
	Memberships []raft.Block
	// Snapshot is the last saved pointer.
	Snapshot raft.SnapshotMeta
	// Time is the cluster time of the last block, and Chain the chain hash after its last entry. If the log is empty, both
	// are those of the snapshot.
	Time  int64
	Chain uint64
}

// SaveBytesMax is the maximum size of all blocks in one call of Save, so that a log can build the call in memory. Only
// a single block may be larger.
const SaveBytesMax = 4 << 20

// Errors of a PersistentLog. An implementation wraps them, names the affected path or group, and says what to do.
var (
	// ErrDamaged means that data of a completed Save is missing or damaged.
	ErrDamaged = errors.New("persistentlog: damaged")
	// ErrTailLost means that acknowledged saves are missing at the end of the log, and that the log cannot be used without
	// them. It matches ErrDamaged too.
	ErrTailLost = fmt.Errorf("%w: acknowledged saves are missing at the log's end", ErrDamaged)
	// ErrCompacted means that the index is before the first entry in the log.
	ErrCompacted = errors.New("persistentlog: compacted")
	// ErrUnavailable means that the index is past the last entry in the log.
	ErrUnavailable = errors.New("persistentlog: past the end of the log")
	// ErrNotFormatted means that there is no store in the directory. If there was one, check that its disk is mounted.
	ErrNotFormatted = errors.New("persistentlog: not formatted")
	// ErrFormatted means that there is already a store in the directory. It was not changed.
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

// Snapshots stores snapshots. Files implements it for every log. It is an interface so that a simulator can replace it.
// All methods may be called from any goroutine.
type Snapshots interface {
	// Create begins to write a snapshot. If meta.Size and meta.Checksum are zero, the server is taking the snapshot, and
	// Commit determines both. Otherwise the snapshot comes from another server: Create continues an earlier transfer of
	// the same snapshot (SnapshotMeta.Same) if there is one, and removes all other unfinished transfers of the group.
	// There is one writer at a time for each group and index.
	Create(meta raft.SnapshotMeta) (SnapshotWriter, error)

	// Open reads a committed snapshot from the given offset. The error matches ErrNoSnapshot if there is none. If the
	// content is damaged, Read returns an error that matches ErrDamaged, at the latest with the last byte. A snapshot is
	// not removed while it is open.
	Open(meta raft.SnapshotMeta, offset int64) (io.ReadCloser, error)

	// List returns the committed snapshots of a group, newest first. It checks their headers, but not their content. If a
	// header is damaged, List leaves the snapshot out, and returns the others together with an error.
	List(group raft.GroupID) ([]raft.SnapshotMeta, error)

	// Remove deletes a committed snapshot, or an unfinished transfer of it. If the snapshot is open, it is deleted when it
	// is closed. If there is none, Remove does nothing.
	Remove(meta raft.SnapshotMeta) error
}

// SnapshotWriter writes one snapshot. Use it on one goroutine at a time.
type SnapshotWriter interface {
	io.Writer
	// Offset returns the number of bytes that are already written: a transfer continues there.
	Offset() int64
	// Commit makes the snapshot durable, and returns its meta with Size and Checksum. If a transfer does not have the
	// expected size and checksum, Commit deletes it, and returns an error that matches ErrDamaged.
	Commit() (raft.SnapshotMeta, error)
	// Abort ends the writing without a snapshot. If keep is true, a transfer can continue later. Everything else is
	// deleted.
	Abort(keep bool) error
}

// OpenBlock decodes a stored block and verifies its checksum. It is for implementations of a log. The block refers to
// the bytes of record. The error matches ErrDamaged.
func OpenBlock(record []byte) (raft.Block, error) {
	b, err := raft.ParseBlock(record)
	if err != nil {
		return raft.Block{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return b, nil
}
