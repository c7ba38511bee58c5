package kv

import (
	"bytes"

	"github.com/oarlock/oarlock/statemachine"
)

// GetChanged encodes a query that waits until the value of key differs from known. Pass nil as known to wait until the
// key exists. Decode the result with DecodeGet. A change that is undone at once may go unnoticed. A key that is
// longer than KeyBytesMax never exists, so a wait for it ends only with its context.
func GetChanged(key, known []byte) []byte {
	return appendBinOrNil(appendBin(appendUint(appendArray(nil, 3), queryGetChanged), key), known)
}

// GetMissing encodes a query that waits until key does not exist. Decode the result with DecodeGet.
func GetMissing(key []byte) []byte {
	return appendBin(appendUint(appendArray(nil, 2), queryGetMissing), key)
}

// MarkedTopics implements statemachine.TopicMarker. Each key is a topic.
func (m *Machine) MarkedTopics() *statemachine.Topics { return &m.state.topics }

// mustWait reports whether the query must wait for its key to change. value and exists are the key's current state.
func (q query) mustWait(value []byte, exists bool) bool {
	if q.kind == queryGetChanged {
		return exists == (q.known != nil) && bytes.Equal(value, q.known)
	}
	return q.kind == queryGetMissing && exists
}
