package main

/*
#cgo nopebble CFLAGS: -DOAR_NO_PEBBLE
#include "kv.h"
*/
import "C"

import (
	"iter"
	"log/slog"
	"runtime/cgo"
	"unsafe"

	"github.com/oarlock/oarlock/statemachine"
)

// kvProgram is a state machine with OAR_MACHINE_KV, without a database.
type kvProgram struct {
	callbacks host
	machine   *C.struct_oar_machine
	features  machineFeatures
}

// newKVProgram returns nil unless m has OAR_MACHINE_KV. In pull mode, m is nil.
func newKVProgram(m *C.struct_oar_machine, callbacks host, features machineFeatures) *kvProgram {
	if m == nil || m.vtable.flags&C.OAR_MACHINE_KV == 0 {
		return nil
	}
	return &kvProgram{callbacks: callbacks, machine: m, features: features}
}

// kvStorage describes the database of a kvProgram. The zero value selects a new one in memory.
type kvStorage struct {
	dir        string
	cacheBytes int
	logger     *slog.Logger
}

// kvAccess is what the running callback reads and writes. It has interfaces, so that this file compiles without Pebble.
type kvAccess struct {
	view interface {
		Get(key []byte) (value []byte, found bool)
		Scan(from, to []byte) iter.Seq2[[]byte, []byte]
	}
	tx interface {
		Set(key, value []byte) (existed bool)
		Delete(key []byte) (existed bool)
		Rollback()
	}
	topics *statemachine.Topics
}

func kvAccessOf(a *C.struct_oar_kv_access) *kvAccess { return cgo.Handle(a._go).Value().(*kvAccess) }

// recoverKV is like recoverAsStatus, but recognizes the panic by which the database reports its failure.
func recoverKV(status *C.oar_status) {
	switch r := recover().(type) {
	case nil:
	case *statemachine.Broken:
		f := newFailure(r.Err, C.OAR_ERR_STORAGE)
		f.status, f.cause = C.OAR_ERR_STORAGE, C.OAR_ERR_STORAGE
		*status = f.setLastError()
	default:
		*status = fail(panicError(r), C.OAR_ERR_INTERNAL)
	}
}

func charsOf(b []byte) *C.char { return (*C.char)(unsafe.Pointer(unsafe.SliceData(b))) }

//export oargo_kv_get
func oargo_kv_get(a *C.struct_oar_kv_access, key unsafe.Pointer, keyLen C.size_t, out *unsafe.Pointer, outLen *C.size_t) (status C.oar_status) {
	defer recoverKV(&status)
	value, found := kvAccessOf(a).view.Get(callersBytes(key, keyLen))
	if !found {
		return C.OAR_OK
	}
	copied := C.oar_kv_keep(a, charsOf(value), C.size_t(len(value)))
	if copied == nil {
		return C.OAR_ERR_NO_MEMORY
	}
	*out, *outLen = copied, C.size_t(len(value))
	return C.OAR_OK
}

//export oargo_kv_put
func oargo_kv_put(a *C.struct_oar_kv_access, key unsafe.Pointer, keyLen C.size_t, value unsafe.Pointer, valueLen C.size_t) (status C.oar_status) {
	defer recoverKV(&status)
	access := kvAccessOf(a)
	access.tx.Set(callersBytes(key, keyLen), callersBytes(value, valueLen))
	access.topics.ChangedBytes(callersBytes(key, keyLen))
	return C.OAR_OK
}

//export oargo_kv_delete
func oargo_kv_delete(a *C.struct_oar_kv_access, key unsafe.Pointer, keyLen C.size_t) (status C.oar_status) {
	defer recoverKV(&status)
	access := kvAccessOf(a)
	if access.tx.Delete(callersBytes(key, keyLen)) {
		access.topics.ChangedBytes(callersBytes(key, keyLen))
	}
	return C.OAR_OK
}

//export oargo_kv_rollback
func oargo_kv_rollback(a *C.struct_oar_kv_access) (status C.oar_status) {
	defer recoverKV(&status)
	kvAccessOf(a).tx.Rollback() // The topics stay marked, which at worst repeats a waiting query.
	return C.OAR_OK
}

//export oargo_kv_scan
func oargo_kv_scan(scan *C.struct_oar_kv_scan_state, from unsafe.Pointer, fromLen C.size_t, to unsafe.Pointer, toLen C.size_t) (status C.oar_status) {
	defer recoverKV(&status)
	for key, value := range kvAccessOf(scan.access).view.Scan(callersBytes(from, fromLen), callersBytes(to, toLen)) {
		if !C.oar_kv_visit(scan, charsOf(key), C.size_t(len(key)), charsOf(value), C.size_t(len(value))) {
			break
		}
	}
	return C.OAR_OK
}
