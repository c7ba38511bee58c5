package main

/*
#include "internal.h"
*/
import "C"

import (
	"encoding/binary"
	"iter"
	"unsafe"

	"github.com/oarlock/oarlock/statemachine"
)

// MarkedTopics implements statemachine.TopicMarker.
func (m hostMachine) MarkedTopics() *statemachine.Topics { return m.host.markedTopics() }

// topicsIn returns the topics of a list that topics.c has filled. They point into C memory.
func topicsIn(list *C.struct_oar_bytes) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for rest := unsafe.Slice((*byte)(list.at), int(list.len)); len(rest) > 0; {
			end := 4 + int(binary.NativeEndian.Uint32(rest))
			if !yield(rest[4:end]) {
				return
			}
			rest = rest[end:]
		}
	}
}

// takeChanged marks the topics of a list as changed, and empties the list.
func takeChanged(list *C.struct_oar_bytes, to *statemachine.Topics) {
	if list.len == 0 {
		return
	}
	for topic := range topicsIn(list) {
		to.ChangedBytes(topic)
	}
	list.len = 0
	if list.cap > keptBufferBytesMax {
		C.oar_bytes_free(list)
	}
}

// notYet returns the error of a query that waits for the topics of a list.
func notYet(list *C.struct_oar_bytes) error {
	var topics []string
	for topic := range topicsIn(list) {
		topics = append(topics, string(topic))
	}
	return statemachine.NotYet(topics...)
}
