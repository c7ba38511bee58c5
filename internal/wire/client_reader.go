package wire

import (
	"bytes"
	"fmt"
	"io"
)

const (
	// rpcDepthMax limits the nesting of arrays and maps. The protocol needs at most five levels.
	rpcDepthMax = 8
	// clientChunkMin and clientChunkMax bound the size of the buffers that a reader allocates for short messages.
	clientChunkMin = 4 << 10
	clientChunkMax = 64 << 10
	// clientShareMax is the largest slice that Keep leaves in a shared buffer. It copies a larger one.
	clientShareMax = clientChunkMax / 4
	// clientReuseMax is the largest buffer that is reused. A longer message gets a buffer of its own.
	clientReuseMax = 2 * clientChunkMax
	// clientReadBytesMin is the free space that a buffer should have before a read. With less, Fill compacts or replaces
	// the buffer.
	clientReadBytesMin = 512
	// clientEmptyReadsMax is how many consecutive reads may return no data and no error before Fill gives up.
	clientEmptyReadsMax = 100
)

// messageScanner finds the end of a message that arrives in pieces. It resumes where it stopped, so a message that
// arrives byte by byte is scanned only once.
type messageScanner struct {
	pos        int
	valueEnd   int // the end offset of the latest value whose header was read
	depth      int
	valuesLeft [rpcDepthMax]uint64 // values still to come in each open container
}

// advance scans the available bytes of the message at the start of b. An error matches ErrMalformed, or ErrTooLarge if
// the message declares a length above bytesMax. Both are detected as soon as the offending header is read.
func (s *messageScanner) advance(b []byte, bytesMax int) (done bool, err error) {
	for s.pos == 0 || s.depth > 0 {
		t, ok := rpcReadToken(b[s.pos:])
		if !ok {
			return false, fmt.Errorf("%w: byte 0x%02x is not valid MessagePack", ErrMalformed, b[s.pos])
		}
		if s.pos == 0 && len(b) > 0 && b[0]&0xf0 != 0x90 && b[0] != 0xdc && b[0] != 0xdd {
			return false, fmt.Errorf("%w: a message must begin with an array, not with byte 0x%02x", ErrMalformed, b[0])
		}
		if t.size == 0 {
			return false, nil
		}
		// Each element of a container takes at least one byte.
		if t.size > uint64(bytesMax-s.pos) || t.children > uint64(bytesMax-s.pos) {
			return false, fmt.Errorf("%w: a message may have at most %d bytes", ErrTooLarge, bytesMax)
		}
		if s.valueEnd = s.pos + int(t.size); s.valueEnd > len(b) {
			return false, nil
		}
		s.pos += int(t.size)
		if t.children > 0 {
			if s.depth == rpcDepthMax {
				return false, fmt.Errorf("%w: the message is nested deeper than %d levels", ErrMalformed, rpcDepthMax)
			}
			s.valuesLeft[s.depth] = t.children
			s.depth++
			continue
		}
		for s.depth > 0 {
			s.valuesLeft[s.depth-1]--
			if s.valuesLeft[s.depth-1] > 0 {
				break
			}
			s.depth--
		}
	}
	return true, nil
}

// minLength returns a lower bound for the message's length, counting one byte for each value that has not arrived.
func (s *messageScanner) minLength() int {
	n := uint64(s.valueEnd)
	for _, left := range s.valuesLeft[:s.depth] {
		n += left - 1
	}
	return int(n)
}

// ClientReader splits a connection's bytes into client protocol messages. It allocates memory as bytes arrive, never on
// the basis of a length field. It is not safe for concurrent use.
//
//	for {
//		raw, err := r.Buffered()      // until there is none
//		...                           // r.Keep what outlives the next Fill
//		err = r.Fill()                // blocks
//	}
type ClientReader struct {
	r          io.Reader
	buf        []byte // buf[start:end] has been read, but not yet returned by Buffered
	start      int
	end        int
	bytesMax   int
	keep       bool
	shared     bool // slices from Keep refer to buf, so its contents must not be overwritten
	ownsBuffer bool // the latest message fills buf, which was allocated for it
	chunkBytes int
	scanner    messageScanner
	err        error
}

// NewClientReader returns a reader for messages of up to bytesMax bytes. Set keep if you will call Keep for most
// messages. Each long message then gets its own buffer, so an idle connection retains no large buffer.
func NewClientReader(r io.Reader, bytesMax int, keep bool) *ClientReader {
	return &ClientReader{r: r, bytesMax: bytesMax, keep: keep, chunkBytes: clientChunkMin}
}

// Buffered returns the next message, or nil if it has not fully arrived. The bytes are valid until the next Fill. An
// error matches ErrMalformed or ErrTooLarge. After an error the reader is unusable, because it cannot find the start of
// the next message.
func (r *ClientReader) Buffered() ([]byte, error) {
	if r.err != nil {
		return nil, r.err
	}
	done, err := r.scanner.advance(r.buf[r.start:r.end], r.bytesMax)
	if err != nil || !done {
		r.err = err
		return nil, err
	}
	n := r.scanner.pos
	raw := r.buf[r.start : r.start+n : r.start+n]
	r.start += n
	r.scanner = messageScanner{}
	r.ownsBuffer = n == len(r.buf) && n > clientReuseMax
	return raw, nil
}

// Keep returns the bytes of part in a slice that stays valid after Fill. part must belong to the message that Buffered
// returned last. Small parts share a 64 KiB buffer. A large part is copied, unless its message has its own buffer.
func (r *ClientReader) Keep(part []byte) []byte {
	if len(part) > clientShareMax && !r.ownsBuffer {
		return bytes.Clone(part)
	}
	r.shared = true
	return part
}

// Partial returns how many bytes of an unfinished message are buffered.
func (r *ClientReader) Partial() int { return r.end - r.start }

// Rest returns the buffered bytes of an unfinished message. They are valid until the next Fill.
func (r *ClientReader) Rest() []byte { return r.buf[r.start:r.end] }

// Fill reads once from the connection, and returns any read error. It turns io.EOF in the middle of a message into
// io.ErrUnexpectedEOF.
func (r *ClientReader) Fill() error {
	r.ensureCapacity()
	for range clientEmptyReadsMax {
		n, err := r.r.Read(r.buf[r.end:])
		r.end += n
		if n > 0 {
			return nil // if Read also returned an error, the next Read returns it again
		}
		if err == io.EOF && r.Partial() > 0 {
			return io.ErrUnexpectedEOF
		}
		if err != nil {
			return err
		}
	}
	return io.ErrNoProgress
}

func (r *ClientReader) ensureCapacity() {
	unread := r.end - r.start
	if r.keep && unread == 0 && len(r.buf) > clientReuseMax {
		r.buf, r.start, r.end, r.shared = nil, 0, 0, false
	}
	if !r.shared && r.start > 0 && (unread == 0 || len(r.buf)-r.end < clientReadBytesMin && unread <= len(r.buf)/2) {
		copy(r.buf, r.buf[r.start:r.end])
		r.start, r.end = 0, unread
	}
	least := r.scanner.minLength()
	if room := len(r.buf) - r.end; room >= clientReadBytesMin || room > 0 && len(r.buf) == r.start+least {
		return
	}
	// The buffer has filled up, so the next one is twice as large, up to clientChunkMax. It is always at least twice
	// the size of the unread data. If long messages are kept, the final buffer has the message's exact size, so that
	// Keep wastes no memory.
	if r.buf != nil {
		r.chunkBytes = min(2*r.chunkBytes, clientChunkMax)
	}
	size := 2 * unread
	if r.keep && least > max(unread, clientReuseMax) {
		size = min(size, least)
	}
	buf := make([]byte, max(r.chunkBytes, size))
	copy(buf, r.buf[r.start:r.end])
	r.buf, r.start, r.end, r.shared = buf, 0, unread, false
}
