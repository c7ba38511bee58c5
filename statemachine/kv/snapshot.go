package kv

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/tidwall/btree"

	"github.com/oarlock/oarlock/statemachine"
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

// ErrBadSnapshot means that the stream is not a complete, undamaged snapshot of this package. The state is unchanged.
var ErrBadSnapshot = errors.New("kv: damaged snapshot")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Snapshot captures the state. This takes less than a microsecond, however large the state is.
func (m *Machine) Snapshot() (statemachine.Snapshot, error) {
	m.mu.Lock() // Copy modifies the original tree, which queries may be reading.
	defer m.mu.Unlock()
	return &snapshot{items: m.state.items.Copy()}, nil
}

type snapshot struct {
	items *btree.BTreeG[item]
}

// Close releases the captured state.
func (s *snapshot) Close() error {
	s.items = nil
	return nil
}

// WriteTo writes the captured state. It may run concurrently with any method of the Machine.
func (s *snapshot) WriteTo(w io.Writer) (int64, error) {
	if s.items == nil {
		return 0, errors.New("kv: WriteTo was called on a closed snapshot")
	}
	sum := &checksumWriter{w: w}
	out := bufio.NewWriterSize(sum, 64<<10)
	head := []byte{snapshotVersion, 0xa0 | byte(len(snapshotName))}
	head = append(head, snapshotName...)
	head = binary.BigEndian.AppendUint64(append(head, 0xcf), uint64(s.items.Len()))
	out.Write(head) //nolint:errcheck // A bufio.Writer keeps its first error and Flush returns it.
	var buf []byte
	s.items.Scan(func(it item) bool {
		buf = appendBinHeader(append(buf[:0], 0x93), len(it.key))
		buf = appendBinHeader(append(buf, it.key...), len(it.value))
		out.Write(buf)                                     //nolint:errcheck // As above.
		out.WriteString(it.value)                          //nolint:errcheck // As above.
		_, err := out.Write(appendInt(buf[:0], it.expiry)) // An error from this write stops the iteration.
		return err == nil
	})
	if err := out.Flush(); err != nil {
		return sum.written, fmt.Errorf("kv: writing a snapshot: %w", err)
	}
	_, err := sum.Write(binary.BigEndian.AppendUint32([]byte{0xce}, sum.crc))
	if err != nil {
		err = fmt.Errorf("kv: writing a snapshot: %w", err)
	}
	return sum.written, err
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

// Restore replaces the state with the contents of a snapshot. On failure, the state is unchanged, and the error either
// wraps the reader's error or matches ErrBadSnapshot.
func (m *Machine) Restore(stream io.Reader) error {
	s := &snapshotReader{in: bufio.NewReaderSize(stream, 64<<10)}
	next := newState()
	if err := s.restore(next); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.state = next
	return nil
}

// snapshotReader reads a snapshot, and tracks the checksum of the bytes read so far.
type snapshotReader struct {
	in        *bufio.Reader
	crc       uint32
	err       error // the first error
	scratch   []byte
	numberBuf [8]byte // scratch space for readNumber
}

func (s *snapshotReader) restore(into *state) error {
	head := s.readBytes(12)
	if s.err == nil && (head[0] != snapshotVersion || head[1] != 0xa0|byte(len(snapshotName)) || string(head[2:]) != snapshotName) {
		if head[0] != snapshotVersion && string(head[2:]) == snapshotName {
			return fmt.Errorf("%w: version %d, but this program reads version %d; use a newer program", ErrBadSnapshot, head[0], snapshotVersion)
		}
		return fmt.Errorf("%w: it begins with % x, which is not the header of a kv snapshot", ErrBadSnapshot, head)
	}
	count := s.readNumber(0xcf, 8)
	last, first := "", true
	for i := uint64(0); i < count && s.err == nil; i++ {
		it := s.readItem()
		if s.err == nil && !first && it.key <= last {
			return fmt.Errorf("%w: key %d of %d is out of order", ErrBadSnapshot, i, count)
		}
		last, first = it.key, false
		if s.err == nil {
			into.put(it)
		}
	}
	crc := s.crc
	if claimed := s.readNumber(0xce, 4); s.err == nil && uint32(claimed) != crc {
		return fmt.Errorf("%w: checksum %08x, want %08x", ErrBadSnapshot, crc, claimed)
	}
	if s.err == nil {
		if _, err := s.in.ReadByte(); err == nil {
			return fmt.Errorf("%w: unexpected bytes after the end of the snapshot", ErrBadSnapshot)
		} else if err != io.EOF {
			return fmt.Errorf("kv: reading a snapshot: %w", err)
		}
	}
	return s.err
}

func (s *snapshotReader) readItem() item {
	if tag := s.readNumber(0, 1); s.err == nil && tag != 0x93 {
		s.setDamaged("unexpected byte %#x at the start of a key", tag)
	}
	key := s.readBin(nil, KeyBytesMax)
	both := s.readBin(key, ValueBytesMax)
	s.scratch = both
	due := s.readExpiry()
	if s.err != nil {
		return item{}
	}
	return newItem(string(both), len(key), due)
}

// readBin reads a bin value and appends it to b. It checks the length against sizeMax before it allocates memory.
func (s *snapshotReader) readBin(b []byte, sizeMax uint64) []byte {
	if b == nil {
		b = s.scratch[:0]
	}
	tag := s.readNumber(0, 1)
	var size uint64
	switch tag {
	case 0xc4:
		size = s.readNumber(0, 1)
	case 0xc5:
		size = s.readNumber(0, 2)
	case 0xc6:
		size = s.readNumber(0, 4)
	default:
		s.setDamaged("unexpected byte %#x at the start of a bin value", tag)
	}
	if size > sizeMax {
		s.setDamaged("a bin value has %d bytes, but at most %d are allowed", size, sizeMax)
	}
	if s.err != nil {
		return b
	}
	start := len(b)
	b = append(b, make([]byte, size)...)
	s.readFull(b[start:])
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
	b := s.numberBuf[:]
	if tag != 0 {
		if s.readFull(b[:1]); s.err == nil && b[0] != tag {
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
	if s.err != nil {
		return
	}
	n, err := io.ReadFull(s.in, b)
	s.crc = crc32.Update(s.crc, castagnoli, b[:n])
	switch {
	case err == nil:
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
