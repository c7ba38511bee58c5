// Package statemachine defines the interface between oarlock and an application: four methods, and optional interfaces
// for special needs.
//
// All servers execute the same commands in the same order, and must get the same state and the same results. So the
// state must depend only on the commands: use no clock except Entry.Time, no random numbers, no iteration order of a
// map, and no I/O that could give a different result on another server. Package smtest checks that.
package statemachine

import (
	"errors"
	"io"
)

// StateMachine is the application. A new one is empty in each process run; the server restores its state.
//
// All methods of one state machine are called one at a time, but not always on the same goroutine. Only
// Snapshot.WriteTo and Snapshot.Close run at the same time as other methods.
type StateMachine interface {
	// Apply executes a committed command and returns its result, which may be nil. Commands arrive in the order of the
	// log, each once. The caller owns the result.
	//
	// Apply has no error: to refuse a command, leave the state unchanged and return a result that says so. If Apply
	// panics, the replica stops. It executes the same entry again after a restart, because no entry may be skipped.
	Apply(entry Entry) (result []byte)

	// Query reads from the state and must not change it. query is valid until Query returns. The caller owns the result.
	// An error is returned to the client and has no other effect.
	Query(query []byte) (result []byte, err error)

	// Snapshot captures the current state. Commands wait until it returns, so return quickly: use copy on write, a
	// persistent data structure, the snapshot of a database or, if the state is small, a copy. If it returns an error, the
	// server tries again later.
	Snapshot() (Snapshot, error)

	// Restore replaces the state with the state in a snapshot. On an error the replica stops, and the state machine is
	// not used any more. If an error leaves the state partly restored, Snapshot must fail from then on. Restore may
	// be the first call on a new state machine. When a cluster is set back to a backup, the snapshot is older than the
	// current state. Commands after a snapshot may arrive again, as they do after a restart.
	Restore(snapshot io.Reader) error
}

// Entry is a committed command.
type Entry struct {
	// Index is the position in the log. It increases, but not always by 1: the log has other entries too.
	Index uint64
	// Term is the term of the leader that received the command.
	Term uint64
	// Time is the cluster time in nanoseconds. It is the same on all servers and never decreases. It begins with the
	// cluster, and stands still while there is no leader, so it is not the time of day. It is the only clock that a state
	// machine may use.
	Time int64
	// Command has the bytes that were proposed. They are valid until Apply returns. Do not modify them, and copy what you
	// keep.
	Command []byte
}

// Snapshot is a captured state. WriteTo writes it, and must not include later changes. It is called at most once, on
// another goroutine, while commands are executed. Close is called exactly once, after WriteTo or instead of it.
type Snapshot interface {
	WriteTo(w io.Writer) (int64, error)
	Close() error
}

// BatchApplier is an optional interface for a state machine that executes many commands faster together. ApplyBatch is
// called instead of Apply, and sets results[i] to the result of entries[i]. Both slices are valid until it returns. The
// caller owns the results.
type BatchApplier interface {
	ApplyBatch(entries []Entry, results [][]byte)
}

// Scheduled is an optional interface for a state machine with timers, for example for keys that expire. The leader
// appends an entry to the log when a timer is due, and then every server calls Expire with the time of that entry.
//
// Commands and queries may arrive between the time at which a timer is due and the call of Expire. Apply and Query
// should therefore treat anything that is due as already expired.
type Scheduled interface {
	// NextDue returns the cluster time of the next timer. ok is false if there is none. The result must depend only on the
	// state. The server calls it after each batch of commands.
	NextDue() (nanos int64, ok bool)
	// Expire executes all timers that are due at the cluster time nanos. If NextDue still returns nanos or less
	// afterwards, the replica stops with ErrStillDue. For a Durable state machine, Expire is part of the transaction of
	// the next ApplyDurable, which follows at once with the same index.
	Expire(index uint64, nanos int64)
}

// ConcurrentQuerier is an optional interface for a state machine whose Query may run on several goroutines, at the same
// time as Apply. A query then sees all entries that its consistency level requires, and possibly later ones.
type ConcurrentQuerier interface {
	// ConcurrentQuery marks the state machine. It is never called.
	ConcurrentQuery()
}

// Identified is an optional interface for a state machine that has a name and a version. Backups record both. A server
// that was restored from a backup refuses a state machine with another name. If the backup has log entries, it also
// refuses another version, which might execute them differently.
type Identified interface {
	// Application returns the name and the version. With an empty name, nothing is compared.
	Application() (name, version string)
}

// Hasher is an optional interface for a state machine that can compute a hash of its state. Two state machines that
// have executed the same entries must return the same hash. Package smtest and sim.Check use it to compare states;
// without it, they compare the bytes of snapshots. StateHash is called between commands, on the goroutine of Apply.
type Hasher interface {
	StateHash() uint64
}

// Durable is an optional interface for a state machine with storage of its own, such as a database, so that a start
// does not restore the whole state from a snapshot. ApplyDurable is called instead of Apply and ApplyBatch, and
// RestoreDurable instead of Restore. Load is the first call.
//
// The state machine also stores records of the server, such as sessions, in the same transaction as its state. It must
// not interpret them.
type Durable interface {
	// Load returns the index that the last durable transaction has reached, or 0 for new storage, and all stored records
	// in any order. The server applies the entries after that index. If the log does not have them any more, it restores a
	// snapshot. If the index is past the end of the log, the server does not start.
	Load() (index uint64, records []Record, err error)
	// ApplyDurable executes the entries, of which there may be none, and sets results[i] to the result of entries[i].
	// It must store three things in one transaction: the new state, the index given as through, and the records
	// returned by changes. The state includes the effects of Expire since the last call.
	//
	// Call changes exactly once, even without entries: after all results are set, before the commit, and on the same
	// goroutine. The transaction may become durable later, but only as a whole and in order.
	//
	// entries, results and the records are valid until ApplyDurable returns. The caller owns the results. If ApplyDurable
	// returns an error or does not call changes, the replica stops.
	ApplyDurable(entries []Entry, results [][]byte, through uint64, changes func() []Record) error
	// RestoreDurable replaces the state and all records, and sets the index, in one transaction. The transaction may
	// become durable later, but only as a whole.
	RestoreDurable(snapshot io.Reader, index uint64, records []Record) error
}

// Record is a key with its value, which the state machine stores for the server. In a list of changes, a nil Value
// deletes the key.
type Record struct {
	Key   []byte
	Value []byte
}

// ErrStillDue stops a replica whose NextDue did not advance after Expire. Otherwise the leader would append entries
// forever.
var ErrStillDue = errors.New("statemachine: NextDue is still due after Expire")

// Broken is a value for panic in a state machine that cannot continue. The replica stops, and reports Err without a
// stack trace. Adapters for other languages use it.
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
