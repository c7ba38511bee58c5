package main

/*
#include "internal.h"
*/
import "C"

import (
	"encoding/binary"
	"io"
	"unsafe"

	"github.com/oarlock/oarlock/statemachine"
)

// durableMachine is a state machine whose state the application stores itself. The apply, expire and restore callbacks
// make their changes in a transaction, which the next commit callback commits.
type durableMachine struct{ hostMachine }

// AnyThread implements statemachine.ThreadIndependent. In pull mode, the application chooses the threads.
func (d durableMachine) AnyThread() bool { return d.pulled }

// Load implements statemachine.Durable.
func (d durableMachine) Load() (uint64, []statemachine.Record, error) {
	index, records, err := d.host.load()
	return index, records, asBroken(err)
}

// ApplyDurable implements statemachine.Durable.
func (d durableMachine) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	if len(entries) > 0 {
		if _, err := d.host.apply(entries, results); err != nil {
			return asBroken(err)
		}
	}
	return asBroken(d.host.commit(through, changes(), false))
}

// RestoreDurable implements statemachine.Durable.
func (d durableMachine) RestoreDurable(snapshot io.Reader, index uint64, records []statemachine.Record) error {
	if err := d.host.restore(snapshot); err != nil {
		return asBroken(err)
	}
	return asBroken(d.host.commit(index, records, true))
}

// syncingMachine is a durable state machine that has opted in to snapshots on demand.
type syncingMachine struct{ durableMachine }

// SyncDurable implements statemachine.DurableSyncer.
func (s syncingMachine) SyncDurable(through uint64) error { return asBroken(s.host.sync(through)) }

// asBroken wraps an error of the application's storage, so that it is reported as a failure of the state machine.
func asBroken(err error) error {
	if err == nil {
		return nil
	}
	return &statemachine.Broken{Err: err}
}

// ---- Records in C memory ----

func commitFlags(all bool) C.uint32_t {
	if all {
		return C.OAR_COMMIT_ALL
	}
	return 0
}

// recordsToC copies records into one block of C memory: first the structs, then the keys and values. The caller frees
// the block.
func recordsToC(records []statemachine.Record) *C.oar_record {
	head := uintptr(len(records)) * unsafe.Sizeof(C.oar_record{})
	need := head
	for _, r := range records {
		need += uintptr(len(r.Key)+len(r.Value)) + 2
	}
	// C.malloc never returns nil: Go ends the process if memory runs out.
	at := C.malloc(C.size_t(need + 1))
	list, bytes := unsafe.Slice((*C.oar_record)(at), len(records)), unsafe.Slice((*byte)(at), need+1)
	for i, r := range records {
		list[i] = C.oar_record{key: unsafe.Pointer(&bytes[head]), key_len: C.size_t(len(r.Key)), value_len: C.size_t(len(r.Value))}
		head += putWithZero(bytes[head:], r.Key)
		if r.Value != nil {
			// An empty value also gets a pointer, because NULL means that the key is deleted.
			list[i].value = unsafe.Pointer(&bytes[head])
			head += putWithZero(bytes[head:], r.Value)
		}
	}
	return (*C.oar_record)(at)
}

// recordsFromC copies records out of C memory. Each record consists of two lengths, the key and the value.
func recordsFromC(from []byte) (records []statemachine.Record) {
	all := append([]byte(nil), from...)
	for len(all) > 0 {
		key, value := binary.NativeEndian.Uint32(all), binary.NativeEndian.Uint32(all[4:])
		all = all[8:]
		records = append(records, statemachine.Record{Key: all[:key:key], Value: all[key : key+value : key+value]})
		all = all[key+value:]
	}
	return records
}
