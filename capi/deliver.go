package main

/*
#include "internal.h"
*/
import "C"

import (
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/oarlock/oarlock/raft"
)

// deliverer passes the results of calls from Go to C. If many calls are pending, it passes their results in batches
// from its own goroutine. A batch needs only one call into C, and one call back into Go for all the proposals that the
// callbacks make. Batching also keeps the woken threads from displacing the goroutine that applies commands. The
// goroutine starts with the first batch and ends when the server or client is closed.
type deliverer struct {
	door  *C.struct_oar_door
	kind  C.enum_oar_type
	owner C.uintptr_t // the handle of the server or client, needed for the calls that callbacks submit

	underWay atomic.Int64 // calls that were accepted and have no result yet

	mu         sync.Mutex
	waiting    []answer
	spare      []answer
	running    bool
	gathering  int           // the number of applied batches whose results are still arriving
	kick       chan struct{} // wakes the goroutine; capacity 1; nil until the goroutine starts
	delivering int           // the number of goroutines that are delivering results
	idle       chan struct{} // closed when delivering drops to 0; nil unless stop is waiting

	at   *C.struct_oar_answer // C memory for one batch: the oar_answer structs, followed by the results
	size uintptr
}

// callResult is the outcome of one call.
type answer struct {
	call   *C.struct_oar_call_object
	result []byte
	index  raft.Index // the log index that the result reflects, or 0 if unknown
	failed *failure   // nil if the call succeeded
}

// directDeliveryMax is the number of pending calls below which add delivers a result itself, without batching.
const directMax = 4

// deliveryBytesMax limits the size of the C buffer for one batch.
const deliveryBytesMax = 1 << 20

func newDeliverer(door *C.struct_oar_door, kind C.enum_oar_type) *deliverer {
	return &deliverer{door: door, kind: kind}
}

// add delivers a result at once if few calls are pending, and otherwise queues it for the goroutine.
func (d *deliverer) bring(a answer) {
	left := d.underWay.Add(-1)
	d.mu.Lock()
	if left < directMax && !d.running && len(d.waiting) == 0 && len(a.result) <= resultChunk {
		d.delivering++
		d.mu.Unlock()
		a.deliver()
		d.mu.Lock()
		d.delivered()
		d.mu.Unlock()
		return
	}
	d.waiting = append(d.waiting, a)
	// A result without an index does not come from an applied batch. It must not wait for the end of a batch, because
	// that batch's state machine may hang.
	if d.gathering == 0 || a.index == 0 {
		d.start()
	}
	d.mu.Unlock()
}

// markBatch is called before and after a group completes the calls of an applied batch. Their results are held back in
// between, so that they are delivered together.
func (d *deliverer) gather(begins bool) {
	d.mu.Lock()
	if begins {
		d.gathering++
	} else {
		d.gathering--
		// Deliver even if another group is in the middle of a batch. With many groups, that may always be the case.
		d.start()
	}
	d.mu.Unlock()
}

// wake makes the goroutine deliver the queued results, and starts the goroutine if necessary. The caller holds mu.
func (d *deliverer) start() {
	if !d.running && len(d.waiting) > 0 {
		d.running = true
		d.delivering++
		if d.kick == nil {
			d.kick = make(chan struct{}, 1)
			go d.work(d.kick)
		}
		d.kick <- struct{}{}
	}
}

// loop is the body of the goroutine. The goroutine is reused, because a new one would have to grow its stack before it
// could call C.
func (d *deliverer) work(kick <-chan struct{}) {
	for range kick {
		d.run()
	}
}

// endDelivery records that one goroutine has finished delivering. The caller holds mu.
func (d *deliverer) delivered() {
	d.delivering--
	if d.delivering == 0 && d.idle != nil {
		close(d.idle)
		d.idle = nil
	}
}

func (a *answer) deliver() {
	if a.failed != nil {
		failCall(a.call, *a.failed)
		return
	}
	C.oar_call_succeed(a.call, unsafe.Pointer(unsafe.SliceData(a.result)), C.size_t(len(a.result)), C.uint64_t(a.index))
}

// drainQueue delivers results until the queue is empty.
func (d *deliverer) run() {
	d.mu.Lock()
	for len(d.waiting) > 0 {
		all := d.waiting
		d.waiting, d.spare = d.spare[:0], nil
		d.mu.Unlock()
		d.deliver(all)
		clear(all)
		d.mu.Lock()
		d.spare = all[:0]
	}
	d.running = false
	d.delivered()
	d.mu.Unlock()
}

func (d *deliverer) deliver(all []answer) {
	for len(all) > 0 {
		n := 0
		for n < len(all) && all[n].failed == nil && len(all[n].result) <= deliveryBytesMax/4 {
			n++
		}
		// A failure or a large result is delivered on its own.
		if n == 0 {
			all[0].deliver()
			all = all[1:]
			continue
		}
		d.together(all[:n])
		all = all[n:]
	}
}

// deliverBatches copies successful results into C memory, and delivers each full buffer with one call into C.
func (d *deliverer) together(all []answer) {
	for len(all) > 0 {
		n, need := 0, uintptr(0)
		for n < len(all) {
			more := unsafe.Sizeof(C.struct_oar_answer{}) + uintptr(len(all[n].result))
			if n > 0 && need+more > deliveryBytesMax {
				break
			}
			need += more
			n++
		}
		d.lay(all[:n], need)
		C.oar_calls_succeed(d.at, C.size_t(n), d.door, d.kind, d.owner)
		all = all[n:]
	}
}

func (d *deliverer) lay(all []answer, need uintptr) {
	if need > d.size {
		C.free(unsafe.Pointer(d.at))
		d.size = max(need, 16<<10)
		d.at = (*C.struct_oar_answer)(C.malloc(C.size_t(d.size)))
	}
	list := unsafe.Slice(d.at, len(all))
	bytes := unsafe.Slice((*byte)(unsafe.Pointer(d.at)), need)
	at := uintptr(len(all)) * unsafe.Sizeof(C.struct_oar_answer{})
	for i := range all {
		list[i] = C.struct_oar_answer{call: all[i].call, result_len: C.size_t(len(all[i].result)), index: C.uint64_t(all[i].index)}
		if len(all[i].result) > 0 {
			list[i].result = unsafe.Pointer(&bytes[at])
			at += uintptr(copy(bytes[at:], all[i].result))
		}
	}
}

// stop waits until no result is being delivered, and ends the goroutine. It returns false if the timeout channel fires
// first. The caller must ensure that no further results are added.
func (d *deliverer) end(over <-chan time.Time) bool {
	for {
		d.mu.Lock()
		if d.delivering == 0 {
			if d.kick != nil {
				close(d.kick)
				d.kick = nil
			}
			d.mu.Unlock()
			return true
		}
		if d.idle == nil {
			d.idle = make(chan struct{})
		}
		idle := d.idle
		d.mu.Unlock()
		select {
		case <-idle:
		case <-over:
			return false
		}
	}
}

// free releases the C memory. Call it after stop.
func (d *deliverer) free() {
	C.free(unsafe.Pointer(d.at))
	d.at, d.size = nil, 0
}
