package main

/*
#include "internal.h"
*/
import "C"

import (
	"encoding/binary"
	"time"
	"unsafe"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/statemachine"
)

// BatchesQueries implements apply.BatchQuerier.
func (m hostMachine) BatchesQueries() bool { return m.querier != nil }

// takeOutcomesInterval is how long a finished query may wait for a later one of its batch. Most batches end sooner, so
// their outcomes cross from C to Go together.
const takeOutcomesInterval = 10 * time.Millisecond

// QueryBatch implements apply.BatchQuerier.
func (m hostMachine) QueryBatch(queries []statemachine.Entry, limit time.Duration, complete func(apply.QueryOutcome)) error {
	p := m.querier
	item := p.newItemWithEntries(C.OAR_WORK_QUERY, queries)
	item.work.time = C.int64_t(limit)
	last := make([]apply.QueryOutcome, 0, len(queries)) // The application's thread appends these.
	_, err := p.submit(item, func(data []byte) { last = appendOutcomes(last, data) }, func(id C.uint64_t, done <-chan error) error {
		ticker := time.NewTicker(takeOutcomesInterval)
		defer ticker.Stop()
		for {
			select {
			case err := <-done:
				return err
			case <-ticker.C:
				for _, outcome := range p.takeOutcomes(id) {
					complete(outcome)
				}
			}
		}
	})
	for _, outcome := range last {
		complete(outcome)
	}
	return err
}

// takeOutcomes returns the outcomes that oar_work_answer has added to an unfinished item since the previous call.
func (p *pullHost) takeOutcomes(id C.uint64_t) []apply.QueryOutcome {
	taken := C.oar_work_take_outcomes(p.queue, id)
	defer C.free(unsafe.Pointer(taken.at))
	return appendOutcomes(nil, unsafe.Slice((*byte)(taken.at), int(taken.len)))
}

func appendOutcomes(outcomes []apply.QueryOutcome, data []byte) []apply.QueryOutcome {
	for len(data) > 0 { // work.c has checked the lengths
		status := C.oar_status(binary.NativeEndian.Uint32(data))
		end := 8 + int(binary.NativeEndian.Uint32(data[4:]))
		outcomes = append(outcomes, outcomeFromC(status, data[8:end]))
		data = data[end:]
	}
	return outcomes
}

func outcomeFromC(status C.oar_status, data []byte) apply.QueryOutcome {
	switch status {
	case C.OAR_OK:
		return apply.QueryOutcome{Answer: append([]byte(nil), data...)}
	case C.OAR_ERR_NOT_YET:
		return apply.QueryOutcome{Err: statemachine.NotYet()}
	}
	return apply.QueryOutcome{Err: callbackError(status, string(data))}
}
