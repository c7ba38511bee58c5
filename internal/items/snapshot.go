package items

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"iter"
	"slices"
)

// A snapshot is a sequence of MessagePack values, and its first byte is its version:
//
//	1                           version
//	"oarlock.kv"                format name (fixstr)
//	count                       number of keys (uint 64)
//	[key, value, due] ...       count times, in key order (bin, bin, int); due is the expiry time, or 0
//	checksum                    CRC32C of all bytes before it (uint 32)
const (
	snapshotVersion = 1
	snapshotName    = "oarlock.kv"
)

// ErrBadSnapshot means that the stream is not a complete, undamaged snapshot.
var ErrBadSnapshot = errors.New("kv: damaged snapshot")

// ErrOtherHeader accompanies ErrBadSnapshot if the stream may be the snapshot of another state machine.
var ErrOtherHeader = errors.New("not the header of a kv snapshot")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// bufferBytes is the size of the buffers around a snapshot's stream.
const bufferBytes = 64 << 10

// WriteSnapshot writes count items, which must be sorted by key.
func WriteSnapshot(w io.Writer, count int, all iter.Seq[Item]) (int64, error) {
	sum := &checksumWriter{w: w}
	out := bufio.NewWriterSize(sum, bufferBytes)
	buf := append([]byte{snapshotVersion, 0xa0 | byte(len(snapshotName))}, snapshotName...)
	buf = binary.BigEndian.AppendUint64(append(buf, 0xcf), uint64(count))
	out.Write(buf) //nolint:errcheck // A bufio.Writer keeps its first error and Flush returns it.
	written := 0
	for it := range all {
		buf = AppendBinHeader(append(buf[:0], 0x93), len(it.Key))
		buf = AppendBinHeader(append(buf, it.Key...), len(it.Value))
		buf = AppendUint(append(buf, it.Value...), uint64(it.Due)) // Copy the value, because some writers modify the buffer that they are given.
		if _, err := out.Write(buf); err != nil {
			break
		}
		written++
	}
	err := out.Flush()
	if err == nil && written != count {
		err = fmt.Errorf("found %d keys instead of %d", written, count)
	}
	if err == nil {
		_, err = sum.Write(binary.BigEndian.AppendUint32([]byte{0xce}, sum.crc))
	}
	if err != nil {
		return sum.written, fmt.Errorf("kv: writing a snapshot: %w", err)
	}
	return sum.written, nil
}

// checksumWriter passes bytes to w, and tracks their checksum and count.
type checksumWriter struct {
	w       io.Writer
	crc     uint32
	written int64
}

func (s *checksumWriter) Write(b []byte) (int, error) {
	n, err := s.w.Write(b)
	s.crc = crc32.Update(s.crc, castagnoli, b[:n])
	s.written += int64(n)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	return n, err
}

// Limits are the largest key and value that ReadSnapshot accepts.
type Limits struct{ KeyBytesMax, ValueBytesMax uint64 }

// ReadSnapshot passes each item to add, which must copy any bytes that it keeps. Discard the items if ReadSnapshot fails.
// It then returns add's error, a wrapped read error, or an error that matches ErrBadSnapshot.
func ReadSnapshot(stream io.Reader, limits Limits, add func(Item) error) error {
	s := &snapshotReader{in: bufio.NewReaderSize(stream, bufferBytes)}
	head := s.readBytes(12)
	if s.err == nil && (head[0] != snapshotVersion || head[1] != 0xa0|byte(len(snapshotName)) || string(head[2:]) != snapshotName) {
		if head[0] != snapshotVersion && string(head[2:]) == snapshotName {
			return fmt.Errorf("%w: version %d, but this program reads version %d; use a newer program", ErrBadSnapshot, head[0], snapshotVersion)
		}
		return fmt.Errorf("%w: it begins with % x, which is %w", ErrBadSnapshot, head, ErrOtherHeader)
	}
	count := s.readNumber(0xcf, 8)
	var it Item
	var previousKey []byte
	for i := range count {
		if tag := s.readNumber(0, 1); s.err == nil && tag != 0x93 {
			s.setDamaged("unexpected byte %#x at the start of a key", tag)
		}
		it.Key, previousKey = previousKey, it.Key
		it = Item{Key: s.readBin(it.Key, limits.KeyBytesMax), Value: s.readBin(it.Value, limits.ValueBytesMax), Due: s.readExpiry()}
		if s.err != nil {
			return s.err
		}
		if i > 0 && bytes.Compare(it.Key, previousKey) <= 0 {
			return fmt.Errorf("%w: key %d of %d is out of order", ErrBadSnapshot, i, count)
		}
		if err := add(it); err != nil {
			return err
		}
	}
	return s.readEnd()
}

// snapshotReader reads a snapshot, and tracks the checksum of the bytes read so far.
type snapshotReader struct {
	in *bufio.Reader
	// window is the content of in's buffer, and unread is its rest. A checksum of each small read would take most of the time.
	window, unread []byte
	crc            uint32  // of the bytes before window
	err            error   // the first error
	numberBuf      [8]byte // scratch space for readNumber
}

// readEnd reads the checksum, after which the stream must end.
func (s *snapshotReader) readEnd() error {
	s.consume()
	crc := s.crc
	claimed := s.readNumber(0xce, 4)
	s.consume()
	if s.err != nil {
		return s.err
	}
	if uint32(claimed) != crc {
		return fmt.Errorf("%w: checksum %08x, want %08x", ErrBadSnapshot, crc, claimed)
	}
	if _, err := s.in.ReadByte(); err == nil {
		return fmt.Errorf("%w: unexpected bytes after the end of the snapshot", ErrBadSnapshot)
	} else if err != io.EOF {
		return fmt.Errorf("kv: reading a snapshot: %w", err)
	}
	return nil
}

// readBin reads a bin value into the memory of b. The buffer grows only as data arrives, because the length may be
// damaged.
func (s *snapshotReader) readBin(b []byte, sizeMax uint64) []byte {
	var size uint64
	if tag := s.readNumber(0, 1); tag >= 0xc4 && tag <= 0xc6 {
		size = s.readNumber(0, 1<<(tag-0xc4))
	} else {
		s.setDamaged("unexpected byte %#x at the start of a bin value", tag)
	}
	if size > sizeMax {
		s.setDamaged("a bin value has %d bytes, but at most %d are allowed", size, sizeMax)
	}
	for b = b[:0]; s.err == nil && uint64(len(b)) < size; {
		start, more := len(b), int(min(size-uint64(len(b)), bufferBytes))
		b = slices.Grow(b, more)[:start+more]
		s.readFull(b[start:])
	}
	return b
}

func (s *snapshotReader) readExpiry() int64 {
	tag := s.readNumber(0, 1)
	var v uint64
	switch {
	case tag < 0x80:
		return int64(tag)
	case tag >= 0xcc && tag <= 0xcf:
		v = s.readNumber(0, 1<<(tag-0xcc))
	default:
		s.setDamaged("unexpected byte %#x at the start of a time", tag)
	}
	if v > 1<<63-1 {
		s.setDamaged("time %d is out of range", v)
	}
	return int64(v)
}

// readNumber reads a big-endian number of size bytes. If tag is not 0, that tag must precede the number.
func (s *snapshotReader) readNumber(tag byte, size int) uint64 {
	if tag == 0 && size == 1 && len(s.unread) > 0 && s.err == nil { // A small item has five such numbers.
		number := s.unread[0]
		s.unread = s.unread[1:]
		return uint64(number)
	}
	b := s.numberBuf[:]
	if tag != 0 {
		s.readFull(b[:1])
		if s.err == nil && b[0] != tag {
			s.setDamaged("unexpected byte %#x at the start of a number, want %#x", b[0], tag)
		}
	}
	clear(b)
	s.readFull(b[8-size:])
	if s.err != nil {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}

func (s *snapshotReader) readBytes(n int) []byte {
	b := make([]byte, n)
	s.readFull(b)
	return b
}

func (s *snapshotReader) readFull(b []byte) {
	for s.err == nil && len(b) > 0 {
		if len(s.unread) == 0 {
			s.refill()
		}
		n := copy(b, s.unread)
		b, s.unread = b[n:], s.unread[n:]
	}
}

// consume adds the bytes that were read from the window to the checksum, and removes them from the buffer.
func (s *snapshotReader) consume() {
	read := s.window[:len(s.window)-len(s.unread)]
	s.crc = crc32.Update(s.crc, castagnoli, read)
	_, _ = s.in.Discard(len(read)) // This cannot fail for buffered bytes.
	s.window, s.unread = nil, nil
}

func (s *snapshotReader) refill() {
	s.consume()
	switch _, err := s.in.Peek(1); {
	case err == nil:
		s.window, s.err = s.in.Peek(s.in.Buffered())
		s.unread = s.window
	case errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
		s.setDamaged("unexpected end of data")
	default:
		s.err = fmt.Errorf("kv: reading a snapshot: %w", err)
	}
}

func (s *snapshotReader) setDamaged(format string, args ...any) {
	if s.err == nil {
		s.err = fmt.Errorf("%w: %s", ErrBadSnapshot, fmt.Sprintf(format, args...))
	}
}
