package clients

import "sync"

// outbox holds the pending output of a connection as an ordered list of byte slices. Small responses are copied into
// reusable buffers, and large results are referenced without copying. Each connection alternates between two outboxes,
// so it allocates nothing in a steady state. The zero value is ready to use.
type outbox struct {
	pieces      [][]byte
	buffer      []byte // the current buffer; the bytes from sealedBytes on form the last piece
	sealedBytes int
	bytes       int
	ownBuffer   []byte          // the first buffer, which the outbox keeps
	pooled      []*outboxBuffer // further buffers, borrowed from outboxBuffers
}

type outboxBuffer [outboxBufferBytes]byte

// outboxBuffers holds the extra buffers for connections that temporarily have a lot of output.
var outboxBuffers = sync.Pool{New: func() any { return new(outboxBuffer) }}

const (
	outboxOwnBytes    = 4 << 10 // an idle connection keeps two buffers of this size
	outboxBufferBytes = 64 << 10
	// zeroCopyBytesMin is the smallest result that is referenced instead of copied. For smaller results, a separate
	// piece costs more than the copy.
	zeroCopyBytesMin = 16 << 10
)

// appendWith adds the bytes that f appends to its argument.
func (o *outbox) appendWith(f func(b []byte) []byte) {
	b := o.reserve(requestOverhead)
	o.commit(f(b))
}

// reserve returns a buffer with capacity for about size more bytes. Append to it, and pass the result to commit.
func (o *outbox) reserve(size int) []byte {
	if o.buffer == nil {
		if o.ownBuffer == nil {
			o.ownBuffer = make([]byte, 0, outboxOwnBytes)
		}
		o.buffer = o.ownBuffer
	}
	if len(o.buffer)+size > cap(o.buffer) {
		o.seal()
		lent := outboxBuffers.Get().(*outboxBuffer)
		o.pooled = append(o.pooled, lent)
		o.buffer, o.sealedBytes = lent[:0], 0
	}
	return o.buffer
}

func (o *outbox) commit(b []byte) {
	o.bytes += len(b) - len(o.buffer)
	o.buffer = b
}

// addCopy adds a copy of b.
func (o *outbox) addCopy(b []byte) {
	for len(b) > 0 {
		buffer := o.reserve(1)
		n := min(len(b), cap(buffer)-len(buffer))
		o.commit(append(buffer, b[:n]...))
		b = b[n:]
	}
}

// addWithoutCopy adds b by reference. The caller must not modify b afterwards.
func (o *outbox) addWithoutCopy(b []byte) {
	o.seal()
	o.pieces = append(o.pieces, b)
	o.bytes += len(b)
}

// seal appends the buffer's new bytes to o.pieces as one slice. That slice stays valid even if a later append reallocates
// the buffer.
func (o *outbox) seal() {
	if n := len(o.buffer); n > o.sealedBytes {
		o.pieces = append(o.pieces, o.buffer[o.sealedBytes:n:n])
		o.sealedBytes = n
	}
}

// reset empties the outbox after all of its contents have been written.
func (o *outbox) reset() {
	for _, lent := range o.pooled {
		outboxBuffers.Put(lent)
	}
	clear(o.pooled)
	clear(o.pieces)
	*o = outbox{pieces: o.pieces[:0], ownBuffer: o.ownBuffer, pooled: o.pooled[:0]}
}

// splitPieces appends the first bytesMax bytes of pieces to vec, and returns vec and the remaining pieces. The split
// may fall inside a piece.
func splitPieces(vec, pieces [][]byte, bytesMax int) (_, rest [][]byte) {
	for bytesMax > 0 && len(pieces) > 0 {
		n := min(len(pieces[0]), bytesMax)
		vec = append(vec, pieces[0][:n])
		bytesMax -= n
		if n < len(pieces[0]) {
			pieces[0] = pieces[0][n:]
			break
		}
		pieces[0] = nil // lets the garbage collector free a large result after it is written
		pieces = pieces[1:]
	}
	return vec, pieces
}
