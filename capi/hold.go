package main

/*
#include "internal.h"
*/
import "C"

import (
	"sync/atomic"
	"time"
	"unsafe"
)

// holdMax is how long a proposal with OAR_PROPOSE_MORE stays in the inbox if no other call drains the inbox.
const holdMax = 4 * time.Millisecond

// inboxHold is the deliverer's state for submitting proposals that OAR_PROPOSE_MORE has held back in the inbox.
type inboxHold struct {
	drain func() // submits the calls in the inbox to the server or client

	// The deliverer's mu guards these fields.
	ended bool // the server or client is closing
	timer *time.Timer
}

//export oargo_server_hold
func oargo_server_hold(h C.uintptr_t) { serverOf(h).results.beginHold() }

//export oargo_client_hold
func oargo_client_hold(h C.uintptr_t) { clientOf(h).results.beginHold() }

// beginHold makes sure that the inbox is drained within holdMax.
func (d *deliverer) beginHold() {
	d.mu.Lock()
	ended := d.hold.ended
	switch {
	case ended:
	case d.hold.timer == nil:
		d.hold.timer = time.AfterFunc(holdMax, func() { d.submitHeld(false) })
	default:
		d.hold.timer.Reset(holdMax)
	}
	d.mu.Unlock()
	if ended {
		d.hold.drain()
	}
}

// submitHeld drains the inbox if proposals are held in it. Draining counts as a delivery, so stop waits for it. If
// closing is true, submitHeld also keeps later proposals from being held back, and marks the inbox as closing.
func (d *deliverer) submitHeld(closing bool) {
	d.mu.Lock()
	// Do not read the inbox's flag once hold.ended is set, because the C object may have been freed.
	held := !d.hold.ended && atomic.LoadUint32(heldFlag(d.inbox)) != 0
	if held {
		d.delivering++
	}
	if closing && !d.hold.ended {
		d.hold.ended = true
		atomic.StoreUint32((*uint32)(unsafe.Pointer(&d.inbox.closing)), 1)
	}
	d.mu.Unlock()
	if held {
		d.hold.drain()
		d.mu.Lock()
		d.endDelivery()
		d.mu.Unlock()
	}
}

func heldFlag(inbox *C.struct_oar_inbox) *uint32 { return (*uint32)(unsafe.Pointer(&inbox.held)) }
