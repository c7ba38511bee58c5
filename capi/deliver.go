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

// deliverer passes the results of calls from Go to C. If many calls are pending, it passes their results in batches from
// its own goroutine. A batch needs only one call into C, and one call back into Go for all the proposals that the
// callbacks make. Batching also keeps the threads that wake up for results from preempting the goroutine that applies
// commands. The goroutine starts with the first batch and ends when the server or client is closed.
type deliverer struct {
	inbox *C.struct_oar_inbox
	kind  C.enum_oar_type
	owner C.uintptr_t // the handle of the server or client, needed for the calls that callbacks submit

	pendingCalls atomic.Int64 // calls that were accepted and have no result yet
	hold         inboxHold

	mu          sync.Mutex
	queue       []callResult
	spareQueue  []callResult
	running     bool
	openBatches int           // the number of applied batches whose results are still arriving
	wakeup      chan struct{} // wakes the goroutine; capacity 1; nil until the goroutine starts
	delivering  int           // the number of goroutines that are delivering results
	idle        chan struct{} // closed when delivering drops to 0; nil unless stop is waiting

	buffer      *C.struct_oar_answer // C memory for one batch: the oar_answer structs, followed by the results
	bufferBytes uintptr
}

// callResult is the outcome of one call.
type callResult struct {
	call    *C.struct_oar_call_object
	result  []byte
	index   raft.Index // the log index that the result reflects, or 0 if unknown
	failure *failure   // nil if the call succeeded
}

// directDeliveryMax is the number of pending calls below which add delivers a result itself, without batching.
const directDeliveryMax = 4

// deliveryBytesMax limits the size of the C buffer for one batch.
const deliveryBytesMax = 1 << 20

func newDeliverer(inbox *C.struct_oar_inbox, kind C.enum_oar_type) *deliverer {
	return &deliverer{inbox: inbox, kind: kind}
}

// add delivers a result at once if few calls are pending, and otherwise queues it for the delivery goroutine.
func (d *deliverer) add(a callResult) {
	left := d.pendingCalls.Add(-1)
	d.mu.Lock()
	if left < directDeliveryMax && !d.running && len(d.queue) == 0 && len(a.result) <= resultChunkBytes {
		d.delivering++
		d.mu.Unlock()
		a.deliver()
		d.mu.Lock()
		d.endDelivery()
		d.mu.Unlock()
		return
	}
	d.queue = append(d.queue, a)
	// Deliver now, unless the result may belong to a batch that is still being applied. A result without an index belongs
	// to no batch. It must not wait for one, because that batch's state machine may hang.
	if d.openBatches == 0 || a.index == 0 {
		d.wake()
	}
	d.mu.Unlock()
}

// markBatch is called before and after a group completes the calls of an applied batch. Their results are held back in
// between, so that they are delivered together.
func (d *deliverer) markBatch(begins bool) {
	d.mu.Lock()
	if begins {
		d.openBatches++
	} else {
		d.openBatches--
		// Deliver even if another group is in the middle of a batch. With many groups, that may always be the case.
		d.wake()
	}
	d.mu.Unlock()
}

// wake signals the delivery goroutine if results are queued, and starts that goroutine if necessary. The caller holds mu.
func (d *deliverer) wake() {
	if !d.running && len(d.queue) > 0 {
		d.running = true
		d.delivering++
		if d.wakeup == nil {
			d.wakeup = make(chan struct{}, 1)
			go d.loop(d.wakeup)
		}
		d.wakeup <- struct{}{}
	}
}

// loop runs on the delivery goroutine, and drains the queue at each wakeup. The goroutine is reused, because a new one
// would have to grow its stack before it could call C.
func (d *deliverer) loop(kick <-chan struct{}) {
	for range kick {
		d.drainQueue()
	}
}

// endDelivery records that one goroutine has finished delivering. The caller holds mu.
func (d *deliverer) endDelivery() {
	d.delivering--
	if d.delivering == 0 && d.idle != nil {
		close(d.idle)
		d.idle = nil
	}
}

func (a *callResult) deliver() {
	if a.failure != nil {
		failCall(a.call, *a.failure)
		return
	}
	C.oar_call_succeed(a.call, unsafe.Pointer(unsafe.SliceData(a.result)), C.size_t(len(a.result)), C.uint64_t(a.index))
}

// drainQueue delivers results until the queue is empty.
func (d *deliverer) drainQueue() {
	d.mu.Lock()
	for len(d.queue) > 0 {
		all := d.queue
		d.queue, d.spareQueue = d.spareQueue[:0], nil
		d.mu.Unlock()
		d.deliver(all)
		clear(all)
		d.mu.Lock()
		d.spareQueue = all[:0]
	}
	d.running = false
	d.endDelivery()
	d.mu.Unlock()
}

func (d *deliverer) deliver(all []callResult) {
	for len(all) > 0 {
		n := 0
		for n < len(all) && all[n].failure == nil && len(all[n].result) <= deliveryBytesMax/4 {
			n++
		}
		// A failure or a large result is delivered on its own.
		if n == 0 {
			all[0].deliver()
			all = all[1:]
			continue
		}
		d.deliverBatches(all[:n])
		all = all[n:]
	}
}

// deliverBatches copies successful results into C memory, and delivers each full buffer with one call into C.
func (d *deliverer) deliverBatches(all []callResult) {
	for len(all) > 0 {
		n, need := 0, uintptr(0)
		for n < len(all) {
			more := unsafe.Sizeof(C.struct_oar_answer{}) + uintptr(len(all[n].result)) + 1
			if n > 0 && need+more > deliveryBytesMax {
				break
			}
			need += more
			n++
		}
		d.fillBuffer(all[:n], need)
		C.oar_calls_succeed(d.buffer, C.size_t(n), d.inbox, d.kind, d.owner)
		all = all[n:]
	}
}

func (d *deliverer) fillBuffer(all []callResult, need uintptr) {
	if need > d.bufferBytes {
		C.free(unsafe.Pointer(d.buffer))
		d.bufferBytes = max(need, 16<<10)
		d.buffer = (*C.struct_oar_answer)(C.malloc(C.size_t(d.bufferBytes)))
	}
	list := unsafe.Slice(d.buffer, len(all))
	bytes := unsafe.Slice((*byte)(unsafe.Pointer(d.buffer)), need)
	at := uintptr(len(all)) * unsafe.Sizeof(C.struct_oar_answer{})
	for i := range all {
		list[i] = C.struct_oar_answer{call: all[i].call, result_len: C.size_t(len(all[i].result)), index: C.uint64_t(all[i].index)}
		if len(all[i].result) > 0 {
			list[i].result = unsafe.Pointer(&bytes[at])
			at += putWithZero(bytes[at:], all[i].result)
		}
	}
}

// stop waits until no result is being delivered, and ends the delivery goroutine. It returns false if the timeout channel
// fires first. The caller must ensure that no further results are added.
func (d *deliverer) stop(expired <-chan time.Time) bool {
	d.submitHeld(true)
	for {
		d.mu.Lock()
		if d.delivering == 0 {
			if d.wakeup != nil {
				close(d.wakeup)
				d.wakeup = nil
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
		case <-expired:
			return false
		}
	}
}

// free releases the C memory. Call it after stop.
func (d *deliverer) free() {
	C.free(unsafe.Pointer(d.buffer))
	d.buffer, d.bufferBytes = nil, 0
}
