package main

/*
#include "internal.h"
*/
import "C"

import (
	"errors"
	"io"
	"unsafe"

	"github.com/oarlock/oarlock/statemachine"
)

// checkHost is a state machine that a check has created.
type checkHost struct {
	run           *checkRun
	program       *C.struct_oar_check
	m             *C.struct_oar_machine
	push          *pushHost
	openSnapshots map[*checkSnapshot]struct{} // snapshots that have not been closed
	durable       bool                        // the check calls load and commit
	inTransaction bool                        // a callback has changed the state, and commit must follow on its thread

	retained      []*retainedBatch
	retainedBytes uintptr
}

// release closes the state machine's open snapshots and destroys it. Further calls do nothing.
func (h *checkHost) release() {
	if _, is := h.run.openMachines[h]; is {
		h.detach()
		defer h.run.watch("destroy")()
		C.oar_check_release(h.m)
	}
}

// detach releases everything but the state machine itself, for which the caller becomes responsible.
func (h *checkHost) detach() {
	delete(h.run.openMachines, h)
	for s := range h.openSnapshots {
		_ = s.release() // releasing a snapshot cannot fail
	}
	for _, l := range h.retained {
		l.buffer.free()
	}
}

// callHost runs f, which calls the named callback. If the callback returns OAR_ERR_CANCELLED, the run is aborted.
func (h *checkHost) callHost(callback string, f func() error) error {
	h.run.panicIfAborted()
	if n := len(h.retained); n > 0 && h.retained[n-1].commands != nil {
		h.retained[n-1].copyOverwrites()
	}
	err := h.runOnThread(callback, f)
	if errors.Is(err, errCancelled) {
		h.run.abort(err)
	}
	if err == nil {
		return nil
	}
	return &verbatimError{err}
}

// runOnThread runs f on the thread that is due, under the time limit.
func (h *checkHost) runOnThread(callback string, f func() error) error {
	defer h.run.watch(callback)()
	if !h.inTransaction {
		h.run.threads.advance()
	}
	return h.run.threads.run(f)
}

// change is callHost for a callback that begins or continues a transaction.
func (h *checkHost) change(callback string, f func() error) error {
	err := h.callHost(callback, f)
	h.inTransaction = h.durable && err == nil
	return err
}

// apply passes each batch to the application in a separate buffer; see retainedBatch.
func (h *checkHost) apply(entries []statemachine.Entry, results [][]byte) (int, error) {
	return len(entries), h.change("apply", func() error {
		l := &retainedBatch{buffer: entryBuffer{exact: true}}
		h.push.entries = &l.buffer
		_, err := h.push.apply(entries, results)
		for i := range entries {
			l.commands = append(l.commands, entries[i].Command)
		}
		h.retained = append(h.retained, l)
		for h.retainedBytes += l.buffer.size; h.retainedBytes > retainedBytesMax && len(h.retained) > 1; h.retained = h.retained[1:] {
			h.retainedBytes -= h.retained[0].buffer.size
			h.retained[0].buffer.free()
		}
		return err
	})
}

// retainedBatch is the buffer of a batch that has been applied. The checks overwrite the commands after Apply, to detect
// a state machine that keeps pointers to them. The C state machine sees only the copy in this buffer, so the buffer is
// kept and overwritten in the same way.
type retainedBatch struct {
	buffer   entryBuffer
	commands [][]byte
}

// retainedBytesMax limits the total size of the batches that are retained for one state machine.
const retainedBytesMax = 16 << 20

// copyOverwrites copies the commands, which the check may have overwritten since Apply, into the buffer again.
func (l *retainedBatch) copyOverwrites() {
	at := uintptr(len(l.commands)) * entryBytes
	bytes := unsafe.Slice((*byte)(l.buffer.at), l.buffer.size)
	for _, c := range l.commands {
		at += putWithZero(bytes[at:], c)
	}
	l.commands = nil
}

// query returns the callback's error, because a state machine may reject a query. If the callback misused the C
// interface, query panics instead, because that is a bug in the state machine.
func (h *checkHost) query(query []byte) (answer []byte, err error) {
	err = h.callHost("query", func() (err error) { answer, err = h.push.query(query); return err })
	if wrong := (*misuseError)(nil); errors.As(err, &wrong) {
		panicIfFailed(err)
	}
	return answer, err
}

func (h *checkHost) prepare() (statemachine.Snapshot, error) {
	s := &checkSnapshot{host: h}
	callback := "snapshot_prepare"
	if h.m.vtable.snapshot_prepare == nil {
		callback = "snapshot_write"
	}
	err := h.callHost(callback, func() (err error) {
		if s.captured, err = h.push.prepare(); err == nil {
			h.openSnapshots[s] = struct{}{}
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (h *checkHost) restore(r io.Reader) error {
	return h.change("restore", func() error {
		if err := h.push.restore(r); !errors.Is(err, errSnapshotTail) {
			return err
		}
		return nil
	})
}

func (h *checkHost) nextDue() (nanos int64, due bool, err error) {
	err = h.callHost("next_due", func() (err error) { nanos, due, err = h.push.nextDue(); return err })
	return nanos, due, err
}

func (h *checkHost) expire(index uint64, nanos int64) error {
	return h.change("expire", func() error { return h.push.expire(index, nanos) })
}

func (h *checkHost) hash() (hash uint64, err error) {
	err = h.callHost("state_hash", func() (err error) { hash, err = h.push.hash(); return err })
	return hash, err
}

func (h *checkHost) inspect() (report []byte, err error) {
	err = h.callHost("inspect", func() (err error) { report, err = h.push.inspect(); return err })
	return report, err
}

func (h *checkHost) setVersion(active uint64) error {
	return h.callHost("set_version", func() error { return h.push.setVersion(active) })
}

func (h *checkHost) migrate(to uint64, entry statemachine.Entry) error {
	return h.change("migrate", func() error { return h.withEntryBuffer(func() error { return h.push.migrate(to, entry) }) })
}

func (h *checkHost) setSchema(active statemachine.Schema) error {
	return h.callHost("set_schema", func() error { return h.push.setSchema(active) })
}

func (h *checkHost) changeSchema(next []string) error {
	return h.change("change_schema", func() error { return h.push.changeSchema(next) })
}

func (h *checkHost) admit(commands []statemachine.Entry, reasons [][]byte) error {
	return h.callHost("admit", func() error { return h.withEntryBuffer(func() error { return h.push.admit(commands, reasons) }) })
}

// withEntryBuffer runs f with a temporary entry buffer, so that f does not overwrite the batches in h.retained.
func (h *checkHost) withEntryBuffer(f func() error) error {
	h.push.entries = &entryBuffer{exact: true}
	defer h.push.entries.free()
	return f()
}

// Close implements io.Closer. The checks close each state machine that they no longer need.
func (h *checkHost) Close() error { h.release(); return nil }

// checkSnapshot is a state that a checkHost has captured.
type checkSnapshot struct {
	host     *checkHost
	captured statemachine.Snapshot
}

// WriteTo implements statemachine.Snapshot.
func (s *checkSnapshot) WriteTo(w io.Writer) (n int64, err error) {
	err = s.host.callHost("snapshot_write", func() (err error) { n, err = s.captured.WriteTo(w); return err })
	return n, err
}

// Close implements statemachine.Snapshot.
func (s *checkSnapshot) Close() error { return s.release() }

// release releases the captured state. Further calls do nothing.
func (s *checkSnapshot) release() error {
	if _, open := s.host.openSnapshots[s]; !open {
		return nil
	}
	delete(s.host.openSnapshots, s)
	return s.host.runOnThread("snapshot_release", s.captured.Close)
}

func (h *checkHost) markedTopics() *statemachine.Topics { return h.push.markedTopics() }

func (h *checkHost) followLevel(level uint64) { h.push.followLevel(level) }

func (h *checkHost) limitResults(bytes int) { h.push.limitResults(bytes) }

func (h *checkHost) load() (index uint64, records []statemachine.Record, err error) {
	err = h.callHost("load", func() (err error) { index, records, err = h.push.load(); return err })
	return index, records, err
}

func (h *checkHost) commit(index uint64, records []statemachine.Record, all bool) error {
	err := h.callHost("commit", func() error { return h.push.commit(index, records, all) })
	h.inTransaction = false
	return err
}

func (h *checkHost) sync(index uint64) error {
	return h.callHost("sync", func() error { return h.push.sync(index) })
}
