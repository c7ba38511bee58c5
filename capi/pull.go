package main

/*
#include "internal.h"
*/
import "C"

import (
	"encoding/binary"
	"errors"
	"io"
	"runtime/cgo"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/oarlock/oarlock/internal/typed"
	"github.com/oarlock/oarlock/statemachine"
)

// pullHost is a state machine in pull mode, where application threads fetch the work. The goroutine that submits a work
// item waits in Go, because waiting in C would occupy one of the scheduler's processors.
type pullHost struct {
	queue       *C.struct_oar_work_queue
	group       C.uint64_t
	entries     *entryBuffer
	noSnapshots bool // the state machine does not support snapshots
	applyFlags  C.uint32_t
	topics      statemachine.Topics
	admitted    typed.Shapes // commands with these shapes need no ADMIT item; used only by work that never overlaps
	level       atomic.Uint64
	refusals    refusalFlags
	resultLimit atomic.Uint64

	applied, replaced, historyLimit atomic.Uint64 // see FollowProgress

	firstItem  sync.Once
	awaitFirst func() error // waits for the snapshot that prepareWithoutWaiting queued; nil if there is none
}

func newPullHost(q *C.struct_oar_work_queue, group C.uint64_t, entries *entryBuffer, flags C.uint32_t) (host, machineFeatures) {
	features := machineFeatures{
		snapshots: flags&C.OAR_PULL_NO_SNAPSHOTS == 0, scheduled: flags&C.OAR_PULL_SCHEDULED != 0, hashed: flags&C.OAR_PULL_STATE_HASH != 0,
		concurrent: flags&C.OAR_PULL_CONCURRENT_QUERIES != 0, durable: flags&C.OAR_PULL_DURABLE != 0,
		resultsRepeat: flags&C.OAR_PULL_RESULTS_REPEAT != 0, admits: flags&C.OAR_PULL_ADMIT != 0, syncs: flags&C.OAR_PULL_SYNC != 0,
		partial: flags&C.OAR_PULL_PARTIAL != 0, inspects: flags&C.OAR_PULL_INSPECT != 0, pulled: true,
		emptySnapshots: flags&C.OAR_PULL_EMPTY_SNAPSHOTS != 0,
	}
	p := &pullHost{queue: q, group: group, entries: entries, noSnapshots: !features.snapshots}
	features.refusals = &p.refusals
	if features.partial {
		p.applyFlags = C.OAR_APPLY_PARTIAL
	}
	if flags&C.OAR_PULL_QUERY_BATCH != 0 {
		features.querier = p
	}
	if flags&C.OAR_PULL_REPORTS != 0 {
		features.reporter = p
	}
	return p, features
}

// workerTimeout is how long a start that needs a state machine waits for the first call of oar_work_next.
const workerTimeout = 5 * time.Second

// workerAwaiter returns node.Options.AwaitMachines for one start. A program may fetch work only after that start.
func (s *serverBinding) workerAwaiter() func() error {
	q := s.object.work
	if q == nil {
		return nil
	}
	var waited time.Duration
	return func() error {
		for !C.oar_work_is_served(q) {
			if waited >= workerTimeout || s.closing.Err() != nil {
				return errors.New("no thread fetches work: call oar_work_next on another thread while the server starts")
			}
			time.Sleep(workerTimeout / 500)
			waited += workerTimeout / 500
		}
		return nil
	}
}

// pendingWork is a work item whose completion a goroutine is waiting for.
type pendingWork struct {
	copyOutput func(data []byte) // copies the item's output, which is in C memory
	query      bool              // the item is a query, so it reports topics to wait for rather than changed topics
	changed    *statemachine.Topics
	done       chan error // receives the item's outcome; capacity 1
	release    func()     // deletes the cgo handle; set only if the waiting goroutine may return early
}

//export oargo_work_done
func oargo_work_done(h C.uintptr_t, with C.oar_status, data unsafe.Pointer, n C.size_t, topics, outcomes *C.struct_oar_bytes) (status C.oar_status) {
	defer recoverAsStatus(&status)
	w := cgo.Handle(h).Value().(*pendingWork)
	if w.release != nil {
		w.release()
	}
	if outcomes.len > 0 { // These precede the output of a batch of queries, and also count if the batch has failed.
		w.copyOutput(unsafe.Slice((*byte)(outcomes.at), int(outcomes.len)))
	}
	answer := callersBytes(data, n)
	if with == C.OAR_ERR_NOT_YET && w.query && topics != nil {
		w.done <- notYet(topics)
		return C.OAR_OK
	}
	if with != C.OAR_OK {
		w.done <- callbackError(with, string(answer))
		return C.OAR_OK
	}
	if !w.query && topics != nil {
		takeChanged(topics, w.changed)
	}
	if w.copyOutput != nil {
		w.copyOutput(answer)
	}
	w.done <- nil
	return C.OAR_OK
}

// ruleChangingWork is the work after which the state machine may reject a shape that it has admitted.
const ruleChangingWork = C.OAR_WORK_RESTORE | C.OAR_WORK_SET_VERSION | C.OAR_WORK_MIGRATE | C.OAR_WORK_SET_SCHEMA | C.OAR_WORK_CHANGE_SCHEMA

// submitAndWait queues a work item, waits until the application has completed it, and returns the item's id.
func (p *pullHost) submitAndWait(item *C.struct_oar_work_item, copyOutput func(data []byte)) (id C.uint64_t, err error) {
	return p.submit(item, copyOutput, func(_ C.uint64_t, done <-chan error) error { return <-done })
}

// submit is like submitAndWait, but waits by calling wait, which must return what it receives from done.
func (p *pullHost) submit(item *C.struct_oar_work_item, copyOutput func(data []byte),
	wait func(id C.uint64_t, done <-chan error) error,
) (id C.uint64_t, err error) {
	p.firstItem.Do(func() {})
	if p.awaitFirst != nil {
		_ = p.awaitFirst() // The snapshot's WriteTo returns this error.
	}
	if item.work.kind&ruleChangingWork != 0 {
		p.admitted.Clear()
	}
	w := &pendingWork{copyOutput: copyOutput, query: item.work.kind == C.OAR_WORK_QUERY, changed: &p.topics, done: make(chan error, 1)}
	h := cgo.NewHandle(w)
	defer h.Delete()
	item._go = C.uintptr_t(h)
	if id = C.oar_work_push(p.queue, item); id == 0 {
		return 0, callbackError(C.OAR_ERR_NO_MEMORY, "")
	}
	return id, wait(id, w.done)
}

// prepareWithoutWaiting queues a work item that captures a snapshot, and returns immediately. All later work items wait
// for the capture.
func (p *pullHost) prepareWithoutWaiting() *pullSnapshot {
	w := &pendingWork{done: make(chan error, 1)}
	h := cgo.NewHandle(w)
	item := p.newItem(C.OAR_WORK_SNAPSHOT_PREPARE)
	item._go = C.uintptr_t(h)
	id := C.oar_work_push(p.queue, item)
	if id == 0 {
		w.done <- callbackError(C.OAR_ERR_NO_MEMORY, "")
	}
	p.awaitFirst = sync.OnceValue(func() error {
		defer h.Delete()
		return <-w.done
	})
	return &pullSnapshot{host: p, id: id, await: p.awaitFirst}
}

func (p *pullHost) newItem(kind C.uint32_t) *C.struct_oar_work_item {
	item := new(C.struct_oar_work_item)
	item.work.kind, item.work.group = kind, p.group
	item.work.level = C.uint32_t(p.level.Load())
	item.work.result_bytes_max = C.uint64_t(p.resultLimit.Load())
	item.work.applied, item.work.replaced = C.uint64_t(p.applied.Load()), C.uint64_t(p.replaced.Load())
	item.work.history_bytes_max = C.uint64_t(p.historyLimit.Load())
	return item
}

func (p *pullHost) newItemWithEntries(kind C.uint32_t, entries []statemachine.Entry) *C.struct_oar_work_item {
	at, size := p.entries.fillConcatenated(entries)
	item := p.newItem(kind)
	item.work.entries, item.work.entry_count = at, C.size_t(len(entries))
	item.work.data, item.work.data_len = unsafe.Pointer(at), C.size_t(size)
	return item
}

func (p *pullHost) apply(entries []statemachine.Entry, results [][]byte) (n int, err error) {
	err = p.runBatch(C.OAR_WORK_APPLY, p.applyFlags, entries, func(lengths []uint32, bytes []byte) {
		if n = slices.Index(lengths, C.OAR_NOT_EXECUTED); n < 0 || p.applyFlags == 0 {
			n = len(entries)
		}
		resultsFromC(results, lengths[:n], bytes)
	})
	return n, err
}

func (p *pullHost) admit(commands []statemachine.Entry, reasons [][]byte) error {
	if !slices.ContainsFunc(commands, func(e statemachine.Entry) bool { return !p.admitted.Has(e.Command) }) {
		return nil
	}
	return p.runBatch(C.OAR_WORK_ADMIT, 0, commands, func(lengths []uint32, bytes []byte) {
		lengths = slices.Clone(lengths) // the application owns the memory
		for i := range lengths {
			if arrays := lengths[i] == C.OAR_ADMIT_ALIKE_ARRAYS; arrays || lengths[i] == C.OAR_ADMIT_ALIKE {
				lengths[i] = 0
				p.admitted.Add(commands[i].Command, arrays)
			}
		}
		resultsFromC(reasons, lengths, bytes)
	})
}

// runBatch runs a work item that has one result for each entry. copyResults receives them in C memory.
func (p *pullHost) runBatch(kind, flags C.uint32_t, entries []statemachine.Entry, copyResults func(lengths []uint32, bytes []byte)) error {
	item := p.newItemWithEntries(kind, entries)
	item.work.flags = flags
	_, err := p.submitAndWait(item, func(data []byte) {
		copyResults(unsafe.Slice((*uint32)(unsafe.Pointer(unsafe.SliceData(data))), len(entries)), data[4*len(entries):])
	})
	return err
}

func (p *pullHost) query(query []byte) (answer []byte, err error) {
	item := p.newItem(C.OAR_WORK_QUERY)
	item.work.data, item.work.data_len = unsafe.Pointer(C.CString(unsafe.String(unsafe.SliceData(query), len(query)))), C.size_t(len(query))
	defer C.free(item.work.data)
	_, err = p.submitAndWait(item, func(data []byte) { answer = append([]byte(nil), data...) })
	return answer, err
}

func (p *pullHost) prepare() (statemachine.Snapshot, error) {
	if p.noSnapshots {
		return nil, errNoSnapshots
	}
	// If this is the first work item, queue it without waiting. A new store captures its empty state before its first
	// election, and a program may fetch no work until the server is ready.
	var first *pullSnapshot
	p.firstItem.Do(func() { first = p.prepareWithoutWaiting() })
	if first != nil {
		return first, nil
	}
	id, err := p.submitAndWait(p.newItem(C.OAR_WORK_SNAPSHOT_PREPARE), nil)
	if err != nil {
		return nil, err
	}
	return &pullSnapshot{host: p, id: id, await: func() error { return nil }}, nil
}

// pullSnapshot is a captured state. The application identifies it by the id of the work item that captured it.
type pullSnapshot struct {
	host  *pullHost
	id    C.uint64_t
	await func() error // waits for the capture, and returns its error
}

// WriteTo implements statemachine.Snapshot.
func (s *pullSnapshot) WriteTo(w io.Writer) (int64, error) {
	if err := s.await(); err != nil {
		return 0, snapshotError(err)
	}
	to := &snapshotWriter{w: w}
	h := cgo.NewHandle(to)
	defer h.Delete()
	item := s.host.newItem(C.OAR_WORK_SNAPSHOT_WRITE)
	item.work.snapshot, item.writer._go = s.id, C.uintptr_t(h)
	_, err := s.host.submitAndWait(item, nil)
	return to.n, snapshotError(err)
}

// Close implements statemachine.Snapshot. It does not wait for the application to release the state.
func (s *pullSnapshot) Close() error {
	if s.await() != nil {
		return nil //nolint:nilerr // Nothing was captured, and WriteTo returns the error.
	}
	item := s.host.newItem(C.OAR_WORK_SNAPSHOT_RELEASE)
	item.work.snapshot = s.id
	if C.oar_work_push(s.host.queue, item) == 0 {
		return callbackError(C.OAR_ERR_NO_MEMORY, "")
	}
	return nil
}

func (p *pullHost) restore(r io.Reader) error {
	from := &snapshotReader{r: r}
	h := cgo.NewHandle(from)
	defer h.Delete()
	item := p.newItem(C.OAR_WORK_RESTORE)
	item.reader._go = C.uintptr_t(h)
	if _, err := p.submitAndWait(item, nil); err != nil {
		return err
	}
	return from.checkFullyRead()
}

func (p *pullHost) nextDue() (nanos int64, due bool, err error) {
	_, err = p.submitAndWait(p.newItem(C.OAR_WORK_NEXT_DUE), func(data []byte) {
		if due = len(data) == 8; due {
			nanos = int64(binary.NativeEndian.Uint64(data))
		}
	})
	return nanos, due, err
}

func (p *pullHost) expire(index uint64, nanos int64) error {
	item := p.newItem(C.OAR_WORK_EXPIRE)
	item.work.index, item.work.time = C.uint64_t(index), C.int64_t(nanos)
	_, err := p.submitAndWait(item, nil)
	return err
}

func (p *pullHost) hash() (hash uint64, err error) {
	_, err = p.submitAndWait(p.newItem(C.OAR_WORK_STATE_HASH), func(data []byte) { hash = binary.NativeEndian.Uint64(data) })
	return hash, err
}

func (p *pullHost) inspect() (report []byte, err error) {
	_, err = p.submitAndWait(p.newItem(C.OAR_WORK_INSPECT), func(data []byte) { report = slices.Clone(data) })
	return report, err
}

func (p *pullHost) load() (index uint64, records []statemachine.Record, err error) {
	_, err = p.submitAndWait(p.newItem(C.OAR_WORK_LOAD), func(data []byte) {
		index, records = binary.NativeEndian.Uint64(data), recordsFromC(data[8:])
	})
	return index, records, err
}

func (p *pullHost) commit(index uint64, records []statemachine.Record, all bool) error {
	item := p.newItem(C.OAR_WORK_COMMIT)
	item.work.index, item.work.flags = C.uint64_t(index), commitFlags(all)
	item.work.records, item.work.record_count = recordsToC(records), C.size_t(len(records))
	defer C.free(unsafe.Pointer(item.work.records))
	_, err := p.submitAndWait(item, nil)
	return err
}

func (p *pullHost) sync(index uint64) error {
	item := p.newItem(C.OAR_WORK_SYNC)
	item.work.index = C.uint64_t(index)
	_, err := p.submitAndWait(item, nil)
	return err
}

func (p *pullHost) markedTopics() *statemachine.Topics { return &p.topics }

func (p *pullHost) followLevel(level uint64) { p.level.Store(level) }

func (p *pullHost) limitResults(bytes int) { p.resultLimit.Store(uint64(bytes)) }

func (p *pullHost) setVersion(active uint64) error {
	item := p.newItem(C.OAR_WORK_SET_VERSION)
	item.work.version = C.uint64_t(active)
	_, err := p.submitAndWait(item, nil)
	return err
}

func (p *pullHost) migrate(to uint64, entry statemachine.Entry) error {
	item := p.newItemWithEntries(C.OAR_WORK_MIGRATE, []statemachine.Entry{entry})
	item.work.version = C.uint64_t(to)
	_, err := p.submitAndWait(item, nil)
	return err
}

func (p *pullHost) setSchema(active statemachine.Schema) error {
	return p.runWithSchema(C.OAR_WORK_SET_SCHEMA, active, p.refusals.set)
}

func (p *pullHost) changeSchema(next []string) error {
	return p.runWithSchema(C.OAR_WORK_CHANGE_SCHEMA, statemachine.Schema{Items: next}, nil)
}

func (p *pullHost) runWithSchema(kind C.uint32_t, schema statemachine.Schema, copyOutput func(data []byte)) error {
	return withSchemaInC(schema.Items, func(items **C.char, count C.size_t) error {
		item := p.newItem(kind)
		item.work.schema, item.work.schema_count, item.work.flags = items, count, schemaFlags(schema)
		_, err := p.submitAndWait(item, copyOutput)
		return err
	})
}
