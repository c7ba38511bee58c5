package statemachine

import "errors"

// BoundedResults is an optional interface for machines with a BatchApplier whose results are short, such as counters
// and ids. It makes batches larger for clients that send many commands without waiting for results.
//
// A server must know how many bytes of results a session holds before executing the session's next command. Without
// BoundedResults it must expect long results, so each batch contains only a few commands of such a client.
type BoundedResults interface {
	// ResultBytesMax returns the maximum length of a result, including results of earlier versions of the machine. It
	// must always return the same number. A longer result stops the replica with ErrResultTooLong.
	ResultBytesMax() int
}

// ErrResultTooLong means that a replica stopped because a result exceeded ResultBytesMax. Correct
// that number, or remove the method, and start the server again.
var ErrResultTooLong = errors.New("statemachine: a result is longer than ResultBytesMax")
