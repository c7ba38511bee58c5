package main

/*
#include "internal.h"
*/
import "C"

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/dblog"
	"github.com/oarlock/oarlock/persistentlog/dblog/dbtest"
)

var errDatabase = errors.New("the application's database failed")

// hostDatabase is an open oar_database. It implements dblog.Database.
type hostDatabase struct {
	part *C.struct_oar_part
	db   C.uintptr_t // the application's opaque pointer; an integer, because it may not be a valid address
}

// takeDatabaseError converts the status of a database callback into an error, and frees the message.
func takeDatabaseError(status C.oar_status, text **C.char) error {
	if status == C.OAR_OK {
		return nil
	}
	defer C.free(unsafe.Pointer(*text))
	if status == C.OAR_ERR_DAMAGED {
		return fmt.Errorf("%w: %s", persistentlog.ErrDamaged, C.GoString(*text))
	}
	return fmt.Errorf("%w: %s", errDatabase, C.GoString(*text))
}

func databaseOpener(p *C.struct_oar_part) dblog.Opener {
	return func(place dblog.Place) (dblog.Database, error) {
		dir, name := C.CString(place.Dir), C.CString(place.Name)
		defer C.free(unsafe.Pointer(dir))
		defer C.free(unsafe.Pointer(name))
		var flags C.uint32_t
		if place.Create {
			flags = C.OAR_DATABASE_CREATE
		}
		var db C.uintptr_t
		var text *C.char
		if err := takeDatabaseError(C.oar_part_open(p, dir, name, flags, &db, &text), &text); err != nil {
			return nil, err
		}
		return hostDatabase{p, db}, nil
	}
}

// pinBytes pins a slice, so that C can read it without a copy.
func pinBytes(pins *runtime.Pinner, b []byte) (unsafe.Pointer, C.size_t) {
	pins.Pin(&b[0])
	return unsafe.Pointer(&b[0]), C.size_t(len(b))
}

func pinRange(pins *runtime.Pinner, keys dblog.Range) (r C.oar_key_range) {
	r.from, r.from_len = pinBytes(pins, withZero(keys.From))
	r.to, r.to_len = pinBytes(pins, withZero(keys.To))
	return r
}

// Write implements dblog.Database.
func (d hostDatabase) Write(deleted []dblog.Range, records []dblog.Record) error {
	var pins runtime.Pinner
	defer pins.Unpin()
	ranges, list := make([]C.oar_key_range, len(deleted)), make([]C.oar_record, len(records))
	for i, keys := range deleted {
		ranges[i] = pinRange(&pins, keys)
	}
	for i, r := range records {
		list[i].key, list[i].key_len = pinBytes(&pins, withZero(r.Key))
		list[i].value, list[i].value_len = pinBytes(&pins, r.Value)
	}
	var text *C.char
	status := C.oar_part_write(d.part, d.db, unsafe.SliceData(ranges), C.size_t(len(ranges)),
		unsafe.SliceData(list), C.size_t(len(list)), &text)
	return takeDatabaseError(status, &text)
}

// Read implements dblog.Database.
func (d hostDatabase) Read(keys dblog.Range, bytesWanted int) (records []dblog.Record, err error) {
	var pins runtime.Pinner
	defer pins.Unpin()
	var text *C.char
	var found C.struct_oar_records
	defer C.oar_bytes_free(&found.bytes)
	r := pinRange(&pins, keys)
	if err := takeDatabaseError(C.oar_part_read(d.part, d.db, &r, C.size_t(bytesWanted), &found, &text), &text); err != nil {
		return nil, err
	}
	if found.incomplete {
		return nil, fmt.Errorf("%w: the read callback ignored a failure of oar_records_add", errDatabase)
	}
	for _, r := range recordsFromC(unsafe.Slice((*byte)(found.bytes.at), int(found.bytes.len))) {
		records = append(records, dblog.Record(r))
	}
	return records, nil
}

// Close implements dblog.Database.
func (d hostDatabase) Close() error {
	var text *C.char
	return takeDatabaseError(C.oar_part_close(d.part, d.db, &text), &text)
}

//export oargo_database_check
func oargo_database_check(p *C.struct_oar_part, directory *C.char, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		dir, err := os.MkdirTemp(C.GoString(directory), "oarlock-check-")
		if err != nil {
			return fail(err, C.OAR_ERR_IO)
		}
		o := dbtest.Options{Open: databaseOpener(p), Dir: dir}
		if p.database.crash != nil {
			o.Crash = func(db dblog.Database) { C.oar_part_crash(p, db.(hostDatabase).db) }
		}
		if p.database.fail_next_write != nil {
			o.FailNextWrite = func(db dblog.Database, seed uint64) {
				C.oar_part_fail_next_write(p, db.(hostDatabase).db, C.uint64_t(seed))
			}
		}
		violation := dbtest.Check(o)
		err = os.RemoveAll(dir)
		if violation != nil {
			return checkFailed("database", errors.Join(violation, err))
		}
		return fail(err, C.OAR_ERR_IO)
	})
}

// checkFailed reports a violated rule as OAR_ERR_CHECK_FAILED, even if the error wraps one that has its own status.
func checkFailed(what string, violation error) C.oar_status {
	text := fmt.Sprintf("the %s failed the check: %v", what, violation)
	return failure{status: C.OAR_ERR_CHECK_FAILED, cause: C.OAR_ERR_CHECK_FAILED, text: text}.setLastError()
}
