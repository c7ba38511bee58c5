package main

/*
#include "internal.h"
*/
import "C"

import (
	"encoding/binary"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/statemachine"
)

// BatchesQueries implements apply.BatchQuerier.
func (m hostMachine) BatchesQueries() bool { return m.querier != nil }

// QueryBatch implements apply.BatchQuerier.
func (m hostMachine) QueryBatch(queries []statemachine.Entry, limit time.Duration) ([]apply.QueryOutcome, error) {
	item := m.querier.newItemWithEntries(C.OAR_WORK_QUERY, queries)
	item.work.time = C.int64_t(limit)
	outcomes := make([]apply.QueryOutcome, 0, len(queries))
	_, err := m.querier.submitAndWait(item, func(data []byte) {
		for len(data) > 0 { // oar_work_done has checked the lengths
			status := C.oar_status(binary.NativeEndian.Uint32(data))
			end := 8 + int(binary.NativeEndian.Uint32(data[4:]))
			outcomes = append(outcomes, outcomeFromC(status, data[8:end]))
			data = data[end:]
		}
	})
	return outcomes, err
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
