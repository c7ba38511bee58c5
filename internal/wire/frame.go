package wire

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
)

// FrameHeaderSize is the length of a frame's header in bytes. A frame consists of this header, a head and a body.
//
//	offset size value (big-endian)
//	0      4    crc       CRC32C (Castagnoli) of everything from offset 4 to the end of the head
//	4      1    type
//	5      3    reserved  0
//	8      4    head      bytes of the head, which follows
//	12     4    body      bytes of the body, which follows the head
//
// The head is one MessagePack value. The body is bulk data: the blocks of an append request, or a snapshot chunk. It is
// kept separate to avoid copying it or checksumming it twice. Each block already has a checksum, and a chunk's checksum
// is in the head. So one checksum covers each byte, and the lengths are verified before the body is read.
const FrameHeaderSize = 16

// FrameOverheadMax is the most that a frame with blocks adds to the blocks themselves, in bytes.
const FrameOverheadMax = 256

// FrameType says what a frame carries.
type FrameType uint8

const (
	// FrameHello opens a connection. It identifies the dialling server and the server that it expects (Hello).
	FrameHello FrameType = 1
	// FrameWelcome accepts a connection, and identifies the accepting server (Welcome).
	FrameWelcome FrameType = 2
	// FrameRefusal rejects a connection with a reason (Refused). The connection is then closed.
	FrameRefusal FrameType = 3
	// FrameMessage carries one raft.Message, its blocks as the body.
	FrameMessage FrameType = 4
	// FrameKeepalive shows that the connection is alive. Head and body are empty.
	FrameKeepalive FrameType = 5
	// FrameChunkRequest asks for a part of a snapshot.
	FrameChunkRequest FrameType = 6
	// FrameChunk carries the requested part of a snapshot as its body.
	FrameChunk FrameType = 7
	// FrameChunkRefusal refuses a chunk request, with a reason.
	FrameChunkRefusal FrameType = 8
)

const frameTypeMax = FrameChunkRefusal

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// beginFrame appends a placeholder for a frame's header. The caller appends the head next.
func beginFrame(dst []byte) []byte {
	return append(dst, make([]byte, FrameHeaderSize)...)
}

// endFrame fills in the header of the frame that begins at dst[at]. The head must extend to the end of dst. The caller
// sends the body, of bodyBytes bytes, afterwards.
func endFrame(dst []byte, at int, typ FrameType, bodyBytes int) []byte {
	h := dst[at:]
	h[4], h[5], h[6], h[7] = byte(typ), 0, 0, 0
	binary.BigEndian.PutUint32(h[8:], uint32(len(h)-FrameHeaderSize))
	binary.BigEndian.PutUint32(h[12:], uint32(bodyBytes))
	binary.BigEndian.PutUint32(h, crc32.Checksum(h[4:], castagnoli))
	return dst
}

// AppendKeepalive appends a whole keepalive frame.
func AppendKeepalive(dst []byte) []byte {
	at := len(dst)
	return endFrame(beginFrame(dst), at, FrameKeepalive, 0)
}

// Frame is one frame as it was read.
type Frame struct {
	Type FrameType
	Head []byte // valid until the next call of FrameReader.Next
	Body []byte // never overwritten, so the caller may keep it
}

// Size returns how many bytes the frame took on the connection.
func (f Frame) Size() int { return FrameHeaderSize + len(f.Head) + len(f.Body) }

// FrameReader reads frames from a connection. It is not safe for concurrent use. It does not trust length fields: it
// allocates at most 256 KiB or four times the bytes of the frame received so far, whichever is more.
type FrameReader struct {
	r           *bufio.Reader
	bytesMax    int
	header      [FrameHeaderSize]byte
	head        []byte // reused from frame to frame
	inFrame     bool
	longestBody int // the largest body so far; a body of similar size is read in one allocation
}

const (
	readBufferBytes     = 64 << 10
	bodyFirstAllocBytes = 256 << 10
	headFirstBytes      = 512
	headKeepBytes       = 64 << 10 // a head buffer that grew beyond this is not kept
)

// NewFrameReader returns a FrameReader that reads from r. bytesMax limits the size of a frame, including its header.
func NewFrameReader(r io.Reader, bytesMax int) *FrameReader {
	return &FrameReader{
		r: bufio.NewReaderSize(r, readBufferBytes), bytesMax: bytesMax, head: make([]byte, 0, headFirstBytes),
	}
}

// SetBytesMax changes the size limit for later frames. Use it to raise the limit after the handshake.
func (r *FrameReader) SetBytesMax(bytesMax int) { r.bytesMax = bytesMax }

// InFrame tells the underlying reader, during a read, whether Next waits for the rest of a frame that has begun.
func (r *FrameReader) InFrame() bool { return r.inFrame }

// Next reads one frame and verifies its header and head; the body has its own checksums. If the connection ends, Next
// returns io.EOF between frames and io.ErrUnexpectedEOF within a frame. For an invalid frame, the error matches
// ErrMalformed. Other errors come from the connection. After any error, the connection is unusable.
func (r *FrameReader) Next() (Frame, error) {
	h := r.header[:]
	r.inFrame = false
	if _, err := io.ReadFull(r.r, h); err != nil {
		return Frame{}, err
	}
	r.inFrame = true
	head, body, err := r.parseHeader()
	if err != nil {
		return Frame{}, err
	}
	if cap(r.head) > headKeepBytes {
		r.head = make([]byte, 0, headFirstBytes)
	}
	if r.head, err = r.readGrowing(r.head[:0], head); err != nil {
		return Frame{}, err
	}
	sum := crc32.Update(crc32.Checksum(h[4:], castagnoli), castagnoli, r.head)
	if want := binary.BigEndian.Uint32(h); sum != want {
		return Frame{}, fmt.Errorf("%w: frame of type %d: checksum %08x, want %08x", ErrMalformed, h[4], sum, want)
	}
	f := Frame{Type: FrameType(h[4]), Head: r.head}
	if body > 0 {
		if f.Body, err = r.readGrowing(nil, body); err != nil {
			return Frame{}, err
		}
		r.longestBody = max(r.longestBody, body)
	}
	return f, nil
}

// parseHeader validates the header, except for its checksum, and returns the lengths of the head and the body.
func (r *FrameReader) parseHeader() (head, body int, err error) {
	h := r.header[:]
	if typ := FrameType(h[4]); typ == 0 || typ > frameTypeMax || h[5]|h[6]|h[7] != 0 {
		return 0, 0, fmt.Errorf("%w: % x is not a frame header", ErrMalformed, h)
	}
	headBytes, bodyBytes := uint64(binary.BigEndian.Uint32(h[8:])), uint64(binary.BigEndian.Uint32(h[12:]))
	if total := FrameHeaderSize + headBytes + bodyBytes; total > uint64(r.bytesMax) {
		return 0, 0, fmt.Errorf("%w: frame of %d bytes exceeds the limit of %d", ErrMalformed, total, r.bytesMax)
	}
	return int(headBytes), int(bodyBytes), nil
}

// readGrowing reads until buf holds n bytes. It grows buf in steps as data arrives, so a false length cannot cause a
// large allocation.
func (r *FrameReader) readGrowing(buf []byte, n int) ([]byte, error) {
	for len(buf) < n {
		if size := min(n, max(bodyFirstAllocBytes, 4*len(buf), 2*r.longestBody)); cap(buf) < size {
			grown := make([]byte, len(buf), size)
			copy(grown, buf)
			buf = grown
		}
		at := len(buf)
		buf = buf[:min(n, cap(buf))]
		if got, err := io.ReadFull(r.r, buf[at:]); err != nil {
			if err == io.EOF {
				err = io.ErrUnexpectedEOF
			}
			return buf[:at+got], err
		}
	}
	return buf, nil
}

// Ready reports whether the next frame has arrived as a whole, so that Next will not wait. Frames that are longer than
// the read buffer (64 KiB) are never ready.
func (r *FrameReader) Ready() bool {
	if r.r.Buffered() < FrameHeaderSize {
		return false
	}
	h, err := r.r.Peek(FrameHeaderSize)
	if err != nil {
		return false
	}
	head, body := uint64(binary.BigEndian.Uint32(h[8:])), uint64(binary.BigEndian.Uint32(h[12:]))
	return uint64(r.r.Buffered()) >= FrameHeaderSize+head+body
}
