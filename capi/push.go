package main

/*
#include "internal.h"
*/
import "C"

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"runtime/cgo"
	"unsafe"

	"github.com/oarlock/oarlock/statemachine"
)

// pushHost is a state machine in push mode, where the library calls the application's callbacks.
type pushHost struct {
	m       *C.struct_oar_machine
	entries *entryBuffer
	topics  statemachine.Topics
}

func newPushHost(m *C.struct_oar_machine, entries *entryBuffer) (host, machineFeatures) {
	v := &m.vtable
	return &pushHost{m: m, entries: entries}, machineFeatures{
		snapshots: v.snapshot_write != nil, scheduled: v.next_due != nil, hashed: v.state_hash != nil, durable: v.load != nil,
		concurrent: v.flags&C.OAR_MACHINE_CONCURRENT_QUERIES != 0, resultsRepeat: v.flags&C.OAR_MACHINE_RESULTS_VARY == 0,
		admits: v.admit != nil, syncs: v.sync != nil, inspects: v.inspect != nil,
		emptySnapshots: v.flags&(C.OAR_MACHINE_EMPTY_SNAPSHOTS|C.OAR_MACHINE_KV) != 0,
	}
}

// takeCallbackError is like callbackError, but takes the message as a C string and frees it. It returns nil for OAR_OK.
func takeCallbackError(status C.oar_status, text *C.char) error {
	if status == C.OAR_OK {
		return nil
	}
	defer C.free(unsafe.Pointer(text))
	return callbackError(status, C.GoString(text))
}

func (p *pushHost) apply(entries []statemachine.Entry, results [][]byte) (int, error) {
	defer takeChanged(&p.m.changed, &p.topics)
	at := p.entries.fill(entries)
	var text *C.char
	if err := takeCallbackError(C.oar_machine_apply(p.m, at, C.size_t(len(entries)), &text), text); err != nil {
		return 0, withApplyAdvice(err)
	}
	p.takeResults(results)
	return len(entries), nil
}

// withApplyAdvice explains a failure of apply to a programmer who only meant to refuse the command, as oar_fail does in query.
func withApplyAdvice(err error) error {
	return fmt.Errorf("%w (a failure of apply stops every server that executes the command, also after a restart; to refuse "+
		"a command, fail in admit, or let apply return a result that says so)", err)
}

// takeResults copies the results of the last batch out of C memory.
func (p *pushHost) takeResults(results [][]byte) {
	r := &p.m.results
	lengths := unsafe.Slice((*uint32)(unsafe.Pointer(r.lengths)), int(r.ended))
	resultsFromC(results, lengths, unsafe.Slice((*byte)(r.bytes.at), int(r.bytes.len)))
	if r.bytes.cap > keptBufferBytesMax {
		C.oar_bytes_free(&r.bytes)
	}
}

func (p *pushHost) query(query []byte) ([]byte, error) {
	out := C.oar_machine_query(p.m, (*C.char)(unsafe.Pointer(unsafe.SliceData(query))), C.size_t(len(query)))
	switch {
	case out.status == C.OAR_ERR_NOT_YET:
		C.free(unsafe.Pointer(out.text))
		awaited := out.awaited // The copy keeps out off the heap.
		defer C.oar_bytes_free(&awaited)
		return nil, notYet(&awaited)
	case out.status != C.OAR_OK:
		return nil, takeCallbackError(out.status, out.text)
	case out.long_answer != nil:
		answer := bytes.Clone(unsafe.Slice((*byte)(out.long_answer), int(out.answer_len)))
		C.free(out.long_answer)
		return answer, nil
	}
	return append([]byte(nil), unsafe.Slice((*byte)(&out.short_answer[0]), int(out.answer_len))...), nil
}

func (p *pushHost) prepare() (statemachine.Snapshot, error) {
	if p.m.vtable.snapshot_write == nil {
		return nil, errNoSnapshots
	}
	var text *C.char
	s := &pushSnapshot{m: p.m, hostPointer: (*unsafe.Pointer)(C.oar_alloc(pointerBytes))}
	if s.hostPointer == nil {
		return nil, callbackError(C.OAR_ERR_NO_MEMORY, "")
	}
	if err := takeCallbackError(C.oar_machine_prepare(p.m, s.hostPointer, &text), text); err != nil {
		C.oar_release(unsafe.Pointer(s.hostPointer), pointerBytes)
		return nil, err
	}
	if p.m.vtable.snapshot_prepare == nil {
		return s.copyNow()
	}
	return s, nil
}

const pointerBytes = C.size_t(unsafe.Sizeof(uintptr(0)))

// pushSnapshot is a captured state. The application's pointer to the state is kept in C memory, because it may be any
// number, and Go's garbage collector rejects invalid pointers.
type pushSnapshot struct {
	m           *C.struct_oar_machine
	hostPointer *unsafe.Pointer
}

// WriteTo implements statemachine.Snapshot.
func (s *pushSnapshot) WriteTo(w io.Writer) (int64, error) {
	n, err := s.write(w)
	return n, snapshotError(err)
}

func (s *pushSnapshot) write(w io.Writer) (int64, error) {
	to := &snapshotWriter{w: w}
	h := cgo.NewHandle(to)
	defer h.Delete()
	var text *C.char
	err := takeCallbackError(C.oar_machine_write(s.m, s.hostPointer, C.uintptr_t(h), &text), text)
	return to.n, err
}

// copyNow writes a state that the application has not captured, before the next command can change it. It closes s.
func (s *pushSnapshot) copyNow() (statemachine.Snapshot, error) {
	copied := &copiedSnapshot{isLimited: s.m.vtable.load != nil}
	_, err := s.write(copied)
	if copied.exceedsLimit() { // The callback may have ignored that error, or replaced it.
		err = errCopyTooLarge
	}
	if err = errors.Join(err, s.Close()); err != nil {
		return nil, err
	}
	return copied, nil
}

// Close implements statemachine.Snapshot.
func (s *pushSnapshot) Close() error {
	C.oar_machine_release(s.m, s.hostPointer)
	C.oar_release(unsafe.Pointer(s.hostPointer), pointerBytes)
	return nil
}

func (p *pushHost) restore(r io.Reader) error {
	if p.m.vtable.restore == nil {
		return errNoSnapshots
	}
	from := &snapshotReader{r: r}
	h := cgo.NewHandle(from)
	defer h.Delete()
	var text *C.char
	if err := takeCallbackError(C.oar_machine_restore(p.m, C.uintptr_t(h), &text), text); err != nil {
		return err
	}
	return from.checkFullyRead()
}

func (p *pushHost) nextDue() (int64, bool, error) {
	var nanos C.int64_t
	due := C.oar_machine_next_due(p.m, &nanos)
	return int64(nanos), due != 0, nil
}

func (p *pushHost) expire(index uint64, nanos int64) error {
	defer takeChanged(&p.m.changed, &p.topics)
	var text *C.char
	err := takeCallbackError(C.oar_machine_expire(p.m, C.uint64_t(index), C.int64_t(nanos), &text), text)
	if err != nil {
		return fmt.Errorf("expire: %w", err)
	}
	return nil
}

func (p *pushHost) hash() (uint64, error) { return uint64(C.oar_machine_hash(p.m)), nil }

func (p *pushHost) inspect() ([]byte, error) {
	var text *C.char
	var report C.struct_oar_buf
	defer C.oar_bytes_free(&report.bytes)
	if err := takeCallbackError(C.oar_machine_inspect(p.m, &report, &text), text); err != nil {
		return nil, err
	}
	return append([]byte(nil), unsafe.Slice((*byte)(report.bytes.at), int(report.bytes.len))...), nil
}

func (p *pushHost) load() (uint64, []statemachine.Record, error) {
	var text *C.char
	var index C.uint64_t
	var given C.struct_oar_records
	defer C.oar_bytes_free(&given.bytes)
	if err := takeCallbackError(C.oar_machine_load(p.m, &index, &given, &text), text); err != nil {
		return 0, nil, err
	}
	return uint64(index), recordsFromC(unsafe.Slice((*byte)(given.bytes.at), int(given.bytes.len))), nil
}

func (p *pushHost) commit(index uint64, records []statemachine.Record, all bool) error {
	defer takeChanged(&p.m.changed, &p.topics)
	at := recordsToC(records)
	defer C.free(unsafe.Pointer(at))
	var text *C.char
	return takeCallbackError(C.oar_machine_commit(p.m, C.uint64_t(index), commitFlags(all), at, C.size_t(len(records)), &text), text)
}

func (p *pushHost) sync(index uint64) error {
	var text *C.char
	return takeCallbackError(C.oar_machine_sync(p.m, C.uint64_t(index), &text), text)
}

func (p *pushHost) markedTopics() *statemachine.Topics { return &p.topics }

// followLevel does nothing, because callbacks get the level only with entries and schemas.
func (p *pushHost) followLevel(uint64) {}

// limitResults does nothing, because only work items carry the limit.
func (p *pushHost) limitResults(int) {}

func (p *pushHost) setVersion(active uint64) error {
	var text *C.char
	return takeCallbackError(C.oar_machine_set_version(p.m, C.uint64_t(active), &text), text)
}

func (p *pushHost) migrate(to uint64, entry statemachine.Entry) error {
	defer takeChanged(&p.m.changed, &p.topics)
	at := p.entries.fill([]statemachine.Entry{entry})
	var text *C.char
	return takeCallbackError(C.oar_machine_migrate(p.m, C.uint64_t(to), at, &text), text)
}

func (p *pushHost) setSchema(active statemachine.Schema) error {
	return withSchemaInC(active.Items, func(items **C.char, count C.size_t) error {
		var text *C.char
		return takeCallbackError(C.oar_machine_set_schema(p.m, items, count, schemaFlags(active), &text), text)
	})
}

func (p *pushHost) changeSchema(next []string) error {
	defer takeChanged(&p.m.changed, &p.topics)
	return withSchemaInC(next, func(items **C.char, count C.size_t) error {
		var text *C.char
		return takeCallbackError(C.oar_machine_change_schema(p.m, items, count, &text), text)
	})
}

func (p *pushHost) admit(commands []statemachine.Entry, reasons [][]byte) error {
	at := p.entries.fill(commands)
	var text *C.char
	if err := takeCallbackError(C.oar_machine_admit(p.m, at, C.size_t(len(commands)), &text), text); err != nil {
		return err
	}
	p.takeResults(reasons)
	return nil
}
