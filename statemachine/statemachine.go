// Package statemachine defines the interface between oarlock and an application: four methods, and optional interfaces
// for special needs.
//
// A state machine must be deterministic: all servers execute the same commands in the same order, and must arrive at
// the same state and results. Use no clock other than Entry.Time. Do not depend on random numbers, on map iteration
// order, or on I/O whose outcome could differ between servers. Package smtest tests for determinism.
package statemachine

import (
	"errors"
	"io"
)

// StateMachine is the application that the cluster replicates. Each time the process starts, the state machine begins
// empty and the server restores its state.
//
// Methods are called one at a time, but not always on the same goroutine. Only Snapshot.WriteTo and Snapshot.Close run
// concurrently with other methods, unless the state machine implements ConcurrentQuerier.
//
// A method must not call its own node, server or cluster and wait for the result, for example with Propose, Query, Read
// or Close. Such a call deadlocks, because it waits for the state machine. The server reports it in its log and status.
//
// When the server closes, the reader of Restore and the writer of Snapshot.WriteTo return an error. Return that error
// promptly. It does not count as a failure.
type StateMachine interface {
	// Apply executes a committed command and returns its result, which may be nil. Each command is applied once, in log
	// order. The caller owns the result.
	//
	// Apply cannot return an error. To reject a command, leave the state unchanged and report the rejection in the
	// result. If Apply panics, the replica stops. After a restart, the replica executes the same entry again, because
	// entries cannot be skipped.
	Apply(entry Entry) (result []byte)

	// Query reads from the state and must not change it. The query argument is valid until Query returns. The caller owns
	// the result. An error is returned to the client and has no other effect. The server recovers from a panic, logs and
	// counts it, and returns it as an error, so release locks with defer. Only a panic with a *Broken stops the replica. To
	// make the caller wait until there is an answer, return NotYet.
	Query(query []byte) (result []byte, err error)

	// Snapshot captures the current state. It blocks commands while it runs, so it should return quickly: use
	// copy-on-write, a persistent data structure, a database snapshot or, if the state is small, a full copy. If Snapshot
	// returns an error, the server retries later. At the first start of a store, the server also takes a snapshot of the
	// empty state. It needs that snapshot to roll back to a backup that contains the whole log. If this first call fails or
	// panics, the server logs that and continues, so release locks with defer. It also tries a snapshot after the first commands,
	// until one differs from that of the empty state; see EmptySnapshots.
	Snapshot() (Snapshot, error)

	// Restore replaces the state with the contents of a snapshot. It may be the first call on a new state machine. The
	// snapshot may be older than the current state, as happens when a cluster is rolled back to a backup. Commands that
	// follow the snapshot may be delivered again, as they are after a restart. During a rollback, the server may also
	// replay the backup's commands, and restores the current state afterwards.
	//
	// If Restore returns an error, the replica stops and no longer uses the state machine. If the error leaves the
	// state partly restored, all later calls to Snapshot must fail.
	Restore(snapshot io.Reader) error
}

// Entry is a committed command.
type Entry struct {
	// Index is the entry's position in the log. Indexes increase but may have gaps, because not every log entry is a
	// command.
	Index uint64
	// Term is the term of the leader that received the command.
	Term uint64
	// Time is the cluster time in nanoseconds, the only clock that a state machine may use. It is the same on all
	// servers and never decreases. It is not wall-clock time: it starts when the cluster is created and pauses while
	// there is no leader.
	Time int64
	// Command contains the proposed bytes. They are valid only until Apply returns. Do not modify them, and copy any
	// that you need to retain.
	Command []byte
	// Level is the level of oarlock's own rules at this entry. It is at least 1, or 0 if no server has made the entry.
	// Applications do not need it, but a state machine that contains an oarlock.Model should pass it on. It is
	// left out when an Entry is stored in a model, or encoded as JSON or MessagePack.
	Level uint64 `json:"-" msgpack:"-"`
}

// Snapshot is a point-in-time view of the state. WriteTo serializes that view and must not include later changes.
// WriteTo is called at most once, on a separate goroutine, while commands continue to execute. Close is called exactly
// once, either after WriteTo or instead of it.
type Snapshot interface {
	WriteTo(w io.Writer) (int64, error)
	Close() error
}

// BatchApplier is an optional interface for a state machine that executes commands faster in batches. ApplyBatch is
// called instead of Apply, and must set results[i] to the result of entries[i]. Both slices are valid only during the
// call. The caller owns the results.
type BatchApplier interface {
	ApplyBatch(entries []Entry, results [][]byte)
}

// Scheduled is an optional interface for a state machine with timers, for example for keys that expire. The leader
// appends an entry to the log when a timer is due, and then every server calls Expire with the time of that entry.
//
// Commands and queries may arrive after a timer is due but before Expire is called. Apply and Query
// should therefore treat anything that is due as already expired. Expire is also called when no timer is due.
type Scheduled interface {
	// NextDue returns the cluster time of the next timer. ok is false if there is none. The result must depend only on
	// the state. The server calls it after each batch of commands.
	NextDue() (nanos int64, ok bool)
	// Expire fires all timers that are due at the given cluster time. If the next call to NextDue returns that time or
	// an earlier one, the replica stops with ErrStillDue. For a Durable state machine, Expire is followed by NextDue, and
	// then by ApplyDurable with the same index. That transaction must include the changes made by Expire.
	Expire(index uint64, nanos int64)
}

// ConcurrentQuerier is an optional interface for a state machine whose Query may run on several goroutines, at the same
// time as Apply. A query then sees all entries that its consistency level requires, and possibly later ones.
type ConcurrentQuerier interface {
	// ConcurrentQuery is a marker method. It is never called.
	ConcurrentQuery()
}

// Identified is an optional interface for a state machine that has a name and a version. Every application should have a
// name. The store, the messages between servers and backups carry it, and a server with another name neither opens the
// store nor is admitted by its peers. You may add a name to an unnamed application; to change a name, see Renamed.
//
// Backups also record the version. If a backup contains log entries, a server that is restored from it rejects a
// different version, because that version might execute the entries differently. A state machine without a name is not
// compared with the backup.
type Identified interface {
	// Application returns the state machine's name and version, which must be constant. An empty name means that the
	// application has no name. The method may be called from any goroutine.
	Application() (name, version string)
}

// Hasher is an optional interface for a state machine that can compute a hash of its state. Two state machines that
// have executed the same entries must return the same hash. State checks, package smtest and sim.Check use it to compare
// states; without it, they compare the bytes of snapshots. StateHash is called between commands, on the goroutine of
// Apply.
type Hasher interface {
	StateHash() uint64
}

// Durable is an optional interface for a state machine that persists its own state, for example in a database. It
// avoids restoring the whole state from a snapshot at every start. The server calls Load first. It calls ApplyDurable
// instead of Apply or ApplyBatch, and RestoreDurable instead of Restore.
//
// The state machine must also store records on behalf of the server, such as client sessions, in the same transaction
// as its own state. It must treat these records as opaque.
//
// All calls of one transaction run on one goroutine, which is locked to its thread as by runtime.LockOSThread. A
// transaction begins with ApplyDurable, RestoreDurable, Expire, ChangeSchema or Migrate, and ends when ApplyDurable or
// RestoreDurable returns. In between, the server may call NextDue, SetSchema and SetVersion. The next transaction may use
// another thread. Implement ThreadIndependent to decline the lock.
type Durable interface {
	// Load returns the index stored by the last durable transaction (0 for new storage) and all stored records, in any
	// order. The server then applies the entries after that index, or restores a snapshot if those entries have been
	// compacted. If the index is past the end of the log, the server refuses to start.
	Load() (index uint64, records []Record, err error)
	// ApplyDurable executes zero or more entries and sets results[i] to the result of entries[i]. It must store
	// three things in one transaction: the new state, the index passed as `through`, and the records returned by the
	// changes callback. The new state includes the effects of any Expire since the previous call.
	//
	// Call the changes callback exactly once, even if there are no entries. Call it on the same goroutine, after
	// setting all results and before committing. Transactions need not be durable when ApplyDurable returns, but must
	// become durable atomically and in order.
	//
	// The entries and results slices and the records are valid until ApplyDurable returns. The caller owns the bytes of
	// each result. If ApplyDurable returns an error or does not call the changes callback, the replica stops.
	ApplyDurable(entries []Entry, results [][]byte, through uint64, changes func() []Record) error
	// RestoreDurable replaces the state, all records and the stored index in one transaction. The transaction must be
	// atomic, but need not be durable when RestoreDurable returns.
	RestoreDurable(snapshot io.Reader, index uint64, records []Record) error
}

// ThreadIndependent is an optional interface for a Durable state machine whose transactions need not stay on one thread.
// A state machine that keeps an iterator from iter.Pull across transactions must implement it, because Go ends the
// process if such an iterator is used under a different thread lock.
type ThreadIndependent interface {
	// AnyThread returns true to decline the lock. The result must be constant.
	AnyThread() bool
}

// Record is a key-value pair that the state machine stores on behalf of the server. In a list of changes, a nil Value
// means that the key must be deleted.
type Record struct {
	Key   []byte
	Value []byte
}

// ErrStillDue means that a replica stopped because NextDue did not advance after Expire. Without this check, the leader
// would append timer entries forever.
var ErrStillDue = errors.New("statemachine: NextDue reports a timer that Expire should have cleared")

// Broken is a panic value for a state machine that cannot continue. Panicking with a *Broken stops the replica, which
// reports Err without a stack trace. The bindings for other languages use Broken.
type Broken struct {
	Err error
}

// Error returns the text of Err.
func (b *Broken) Error() string { return b.Err.Error() }

// Unwrap returns Err.
func (b *Broken) Unwrap() error { return b.Err }

// Encoded returns a Snapshot of a state that is already encoded. Do not modify state afterwards.
func Encoded(state []byte) Snapshot { return encoded(state) }

type encoded []byte

// WriteTo implements Snapshot.
func (e encoded) WriteTo(w io.Writer) (int64, error) {
	n, err := w.Write(e)
	return int64(n), err
}

// Close implements Snapshot.
func (e encoded) Close() error { return nil }
