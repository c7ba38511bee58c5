//go:build !nopebble

package main

/*
#include "internal.h"
*/
import "C"

import (
	"errors"
	"io"
	"runtime/cgo"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

// kvHost runs the callbacks of a kvProgram inside the transactions and views of a database, and supplies the callbacks
// that the program lacks. It needs no lock, because queries are not concurrent.
type kvHost struct {
	host
	machine *C.struct_oar_machine
	db      *pebblestate.Machine
	access  kvAccess
	handle  cgo.Handle // of access
	release func()     // deletes the handle, once

	next   func() error          // the callback for the next view or migration
	entry  [1]statemachine.Entry // this and the next are the arguments of apply, kept to save two allocations
	result [1][]byte
}

// kvShareInMemory shrinks the buffers of a database in memory, because a check opens many.
const kvShareInMemory = 32

// open returns the program's state machine on a database, which its Close closes.
func (p *kvProgram) open(storage kvStorage) (_ node.StoredMachine, err error) {
	k := &kvHost{host: p.callbacks, machine: p.machine, access: kvAccess{topics: p.callbacks.markedTopics()}}
	options := pebblestate.Options{
		Apply: k.execute, Query: k.runInView, Migrations: []func(*pebblestate.Tx) error{k.runInTx},
		CacheBytes: storage.cacheBytes, Logger: storage.logger,
	}
	inMemory := storage.dir == ""
	if inMemory {
		storage.dir = "/memory"
		options.FS, options.Share = vfs.NewMem(), kvShareInMemory
	}
	if k.db, err = pebblestate.Open(storage.dir, options); err != nil {
		return nil, asBroken(err)
	}
	k.db.SetVersion(1) // The versions are the program's. Without one, a new database would run the migration by itself.
	k.handle = cgo.NewHandle(&k.access)
	k.release = sync.OnceFunc(k.handle.Delete)
	m := kvMachine{newHostMachine(k, p.features), withStateHash{k}}
	if inMemory {
		return m, nil
	}
	return &durableKVMachine{m, k}, nil
}

// grant gives the next callback access to a view and, unless it only reads, to a transaction.
func (k *kvHost) grant(view *pebblestate.View, tx *pebblestate.Tx) {
	k.access.view, k.access.tx = view, tx
	k.machine.kv = C.uintptr_t(k.handle)
}

// execute runs one command. If that fails for any reason but a value's size, it panics, so that the database does not
// commit the transaction.
func (k *kvHost) execute(tx *pebblestate.Tx, entry statemachine.Entry) []byte {
	k.grant(&tx.View, tx)
	k.entry[0], k.result[0] = entry, nil
	k.machine.value_too_large = false // apply can fail before it reaches the callback.
	_, err := k.host.apply(k.entry[:], k.result[:])
	if err == nil {
		return k.result[0]
	}
	tx.Rollback() // Even after a panic, a check may go on with this database.
	if !k.machine.value_too_large {
		panicIfFailed(err)
	}
	return apply.ValueTooLarge()
}

func (k *kvHost) runInTx(tx *pebblestate.Tx) error {
	k.grant(&tx.View, tx)
	return k.next()
}

func (k *kvHost) runInView(view *pebblestate.View, _ []byte) ([]byte, error) {
	k.grant(view, nil)
	return nil, k.next()
}

// read runs a callback on the committed state. It panics if the database has failed, which stops the replica.
func (k *kvHost) read(callback func() error) error {
	k.next = callback
	_, err := k.db.Query(nil)
	return err
}

func (k *kvHost) apply(entries []statemachine.Entry, results [][]byte) (int, error) {
	for i, entry := range entries {
		results[i] = k.db.Apply(entry)
	}
	return len(entries), nil
}

func (k *kvHost) query(query []byte) (answer []byte, err error) {
	err = k.read(func() (err error) {
		answer, err = k.host.query(query)
		return err
	})
	return answer, err
}

func (k *kvHost) admit(commands []statemachine.Entry, reasons [][]byte) error {
	return k.read(func() error { return k.host.admit(commands, reasons) })
}

func (k *kvHost) migrate(to uint64, entry statemachine.Entry) error {
	k.next = func() error { return k.host.migrate(to, entry) }
	return k.db.Fill(k.runInTx)
}

func (k *kvHost) prepare() (statemachine.Snapshot, error) { return k.db.Snapshot() }
func (k *kvHost) restore(r io.Reader) error               { return k.db.Restore(r) }
func (k *kvHost) hash() (uint64, error)                   { return k.db.StateHash(), nil }

// Close closes the database and, in a check, destroys the program's state machine. Further calls do nothing.
func (k *kvHost) Close() error {
	err := k.db.Close()
	k.release()
	if inner, ok := k.host.(io.Closer); ok {
		err = errors.Join(err, inner.Close())
	}
	return err
}

// kvMachine is a kvProgram whose database is in memory. To a server, it is a state machine that starts empty.
type kvMachine struct {
	hostMachine
	withStateHash
}

// durableKVMachine is a kvProgram whose database is on disk.
type durableKVMachine struct {
	kvMachine
	kv *kvHost
}

var _ apply.Flusher = (*durableKVMachine)(nil)

// Load implements statemachine.Durable.
func (m *durableKVMachine) Load() (uint64, []statemachine.Record, error) { return m.kv.db.Load() }

// ApplyDurable implements statemachine.Durable.
func (m *durableKVMachine) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	return asBroken(m.kv.db.ApplyDurable(entries, results, through, changes))
}

// RestoreDurable implements statemachine.Durable.
func (m *durableKVMachine) RestoreDurable(snapshot io.Reader, index uint64, records []statemachine.Record) error {
	return m.kv.db.RestoreDurable(snapshot, index, records)
}

// Migrate implements statemachine.Versioned. The next ApplyDurable commits its writes.
func (m *durableKVMachine) Migrate(to uint64, entry statemachine.Entry) error {
	const onlyMigration = 2 // selects runInTx, whatever the program's version is
	m.kv.next = func() error { return m.kv.host.migrate(to, entry) }
	return asBroken(m.kv.db.Migrate(onlyMigration, entry))
}

// SyncDurable implements statemachine.DurableSyncer.
func (m *durableKVMachine) SyncDurable(through uint64) error {
	return asBroken(m.kv.db.SyncDurable(through))
}

// FlushDurable implements apply.Flusher.
func (m *durableKVMachine) FlushDurable(through uint64) error {
	return m.kv.db.FlushDurable(through)
}

// StreamingMachine implements statemachine.Streamer.
func (m *durableKVMachine) StreamingMachine() statemachine.StateMachine { return m }

// BatchCommandsMax implements apply.BatchLimiter. oarlock.h promises this number.
func (*durableKVMachine) BatchCommandsMax() int { return 64 }

// AnyThread implements statemachine.ThreadIndependent.
func (*durableKVMachine) AnyThread() bool { return true }
