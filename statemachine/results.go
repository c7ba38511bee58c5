package statemachine

import "errors"

// BoundedResults is an optional interface for a BatchApplier whose results are short, such as counters or ids. It
// allows larger batches for clients that send many commands without waiting for the results.
//
// Before executing a session's next command, the server must know how many bytes of results are stored for that
// session. Without BoundedResults, the server must assume that results are long, so it can put only a few commands from
// each session in a batch.
type BoundedResults interface {
	// ResultBytesMax returns the maximum length of a result, including results produced by earlier versions of the
	// state machine. The method must always return the same number. A longer result stops the replica with
	// ErrResultTooLong.
	ResultBytesMax() int
}

// ErrResultTooLong means that a replica stopped because a result exceeded ResultBytesMax. Increase the value that
// ResultBytesMax returns, or remove the method, and restart the server.
var ErrResultTooLong = errors.New("statemachine: a result is longer than ResultBytesMax")
