package statemachine

import "github.com/oarlock/oarlock/internal/topics"

// NotYet returns the error with which Query makes its caller wait. The server keeps the query, and runs it again after
// a batch of entries has changed one of the given topics, and after every Restore and migration. Without topics, or if
// the state machine is not a TopicMarker, the query runs again after every batch. See docs/build/reads.md.
//
// A query sees only the states between batches, and may run again although nothing has changed. So wait for a condition
// that stays true, such as a counter above a given value.
func NotYet(topics ...string) error { return &NotYetError{Topics: topics} }

// NotYetError is the error that NotYet returns. Query may wrap it.
type NotYetError struct {
	Topics []string
}

// Error implements error.
func (e *NotYetError) Error() string { return "the query has no answer yet" }

// TopicMarker is an optional interface for a state machine that reports which topics its entries change. Embed Topics
// to implement it.
type TopicMarker interface {
	// MarkedTopics returns the Topics on which the state machine calls Changed, or nil if it marks no topics. While
	// queries wait, the server calls it before and after each batch, on the goroutine of Apply.
	MarkedTopics() *Topics
}

// Topics collects the topics that a state machine has changed. A topic is any name for a part of the state, such as a
// key. Topics are local to a server and are not part of the state: leave them out of snapshots and hashes. The zero value
// is ready to use, and costs nothing while no query waits.
type Topics topics.Set

// Changed makes the queries that wait for topic run again after the current batch. Call it from the methods that
// execute commands and from Expire, whenever a query that has named the topic could now answer differently.
func (t *Topics) Changed(topic string) { (*topics.Set)(t).Add(topic) }

// ChangedBytes is like Changed. It does not retain topic.
func (t *Topics) ChangedBytes(topic []byte) { (*topics.Set)(t).AddBytes(topic) }

// MarkedTopics implements TopicMarker.
func (t *Topics) MarkedTopics() *Topics { return t }
