// Package statestream carries a snapshot from one server's state machine into another's, without a file
// (design/storage.md#streams). A stream is the snapshot's bytes, followed by a trailer with their number (8 bytes) and
// CRC32C (4 bytes), big-endian.
package statestream

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"sync"
)

const (
	// WindowBytes is part of the protocol: a member requests no offset that is this far ahead of the first byte it lacks.
	WindowBytes = 8 << 20
	// aheadBytes is how far a Sender writes past the highest requested offset. It must exceed the size of a chunk.
	aheadBytes   = 3 << 20
	ringBytes    = WindowBytes + aheadBytes
	trailerBytes = 12
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// digest is the size and the checksum of the bytes so far.
type digest struct {
	size     int64
	checksum uint32
}

func (d *digest) add(b []byte) {
	d.size += int64(len(b))
	d.checksum = crc32.Update(d.checksum, castagnoli, b)
}

func (d *digest) trailer() []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, uint64(d.size)), d.checksum)
}

// Sender answers chunk requests from the output of a snapshot. It keeps every byte that the member may request again, so
// the stream survives a lost connection. It is safe for concurrent use.
type Sender struct {
	aheadBytes, ringBytes int64 // tests lower them

	mu       sync.Mutex
	changed  *sync.Cond
	ring     []byte // the byte at offset n is at n % ringBytes
	written  int64
	highest  int64 // the highest requested offset
	complete bool  // the trailer is written
	progress Progress
	err      error
}

// Progress describes how far a member has read a stream.
type Progress struct {
	Started bool  // a request has arrived
	Offset  int64 // the end of the highest chunk that was sent
	Sent    bool  // the last chunk was sent
}

// NewSender returns a Sender that holds no memory until the first request.
func NewSender() *Sender {
	s := &Sender{aheadBytes: aheadBytes, ringBytes: ringBytes}
	s.changed = sync.NewCond(&s.mu)
	return s
}

// Produce waits for the first request, and then calls write, whose writer blocks while the member is behind. If write
// fails, the stream gets no trailer, and the caller must call Close.
func (s *Sender) Produce(write func(io.Writer) error) error {
	if err := s.awaitRequest(); err != nil {
		return err
	}
	w := &senderWriter{sender: s}
	if err := write(w); err != nil {
		return err
	}
	if _, err := w.Write(w.digest.trailer()); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.complete = true
	s.changed.Broadcast()
	return nil
}

func (s *Sender) awaitRequest() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.err == nil && !s.progress.Started {
		s.changed.Wait()
	}
	return s.err
}

// Waits reports whether Produce would wait for the first request.
func (s *Sender) Waits() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err == nil && !s.progress.Started
}

type senderWriter struct {
	sender *Sender
	digest digest
}

// Write implements io.Writer.
func (w *senderWriter) Write(b []byte) (written int, err error) {
	w.digest.add(b)
	for written < len(b) && err == nil {
		var n int
		n, err = w.sender.writePart(b[written:])
		written += n
	}
	return written, err
}

// writePart waits until the ring may take a byte, and copies as much of b as fits.
func (s *Sender) writePart(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.err == nil && s.written >= s.highest+s.aheadBytes {
		s.changed.Wait()
	}
	if s.err != nil {
		return 0, s.err
	}
	at := s.written % s.ringBytes
	b = b[:min(int64(len(b)), s.highest+s.aheadBytes-s.written, s.ringBytes-at)]
	if s.written < s.ringBytes {
		s.ring = append(s.ring, b...)
	} else {
		copy(s.ring[at:], b)
	}
	s.written += int64(len(b))
	s.changed.Broadcast()
	return len(b), nil
}

// Request lets Produce write the bytes of a chunk, and reports whether Chunk would return them without waiting.
func (s *Sender) Request(offset int64, bytesMax int) (ready bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.request(offset, bytesMax)
}

func (s *Sender) request(offset int64, bytesMax int) (ready bool) {
	if !s.isInWindow(offset) {
		return true
	}
	if !s.progress.Started || offset > s.highest {
		s.progress.Started, s.highest = true, offset
		s.changed.Broadcast()
	}
	// Wait for one byte more than requested, because the chunk with the last byte must be marked as the last.
	return s.err != nil || s.complete || s.written > offset+int64(bytesMax)
}

func (s *Sender) isInWindow(offset int64) bool {
	return max(s.written-s.ringBytes, 0) <= offset && offset <= s.written+s.ringBytes
}

// Chunk waits for up to bytesMax bytes at offset, which must be at most 1 MiB. Beyond the end, it returns an empty last
// chunk. An error for an offset that is no longer kept does not end the stream.
func (s *Sender) Chunk(offset int64, bytesMax int) (chunk []byte, last bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.request(offset, bytesMax) {
		s.changed.Wait()
	}
	if s.err != nil {
		return nil, false, s.err
	}
	if !s.isInWindow(offset) {
		return nil, false, fmt.Errorf("the stream is at offset %d, and cannot continue at %d", s.written, offset)
	}
	if offset >= s.written {
		return nil, true, nil
	}
	chunk = make([]byte, min(int64(bytesMax), s.written-offset))
	n := copy(chunk, s.ring[offset%s.ringBytes:])
	copy(chunk[n:], s.ring)
	end := offset + int64(len(chunk))
	last = end == s.written
	s.progress.Offset, s.progress.Sent = max(s.progress.Offset, end), s.progress.Sent || last
	return chunk, last, nil
}

// Progress returns how far the member has read.
func (s *Sender) Progress() Progress {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.progress
}

// Close makes all current and later calls of Produce and Chunk fail with the first given error.
func (s *Sender) Close(why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil {
		s.err, s.ring = why, nil
	}
	s.changed.Broadcast()
}
