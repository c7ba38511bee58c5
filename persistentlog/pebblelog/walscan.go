package pebblelog

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
)

// Pebble divides a write-ahead log file into blocks of walBlockSize, and no chunk crosses a block boundary. A record is
// either one full chunk, or a first chunk, any number of middle chunks and a last chunk. A chunk header has these
// little-endian fields: a masked CRC32C of everything after the length (4 bytes), the payload length (2), the chunk
// type (1), the log number (4) and, in the newest format, the synced length (8).
const (
	walBlockSize    = 32 << 10
	walPlainHeader  = 11
	walSyncedHeader = 19

	walPlainFull, walPlainFirst, walPlainLast    = 5, 6, 8
	walSyncedFull, walSyncedFirst, walSyncedLast = 9, 10, 12
)

// In a record written by this package, the salt follows Pebble's batch header (sequence number and count) and the
// header of the first batch entry.
const (
	batchHeaderSize = 12
	logDataKind     = 3
	saltSize        = 4
	saltEnd         = batchHeaderSize + 2 + saltSize
)

// newSalt returns a random value that marks every batch written until the next Open. A client's command may contain
// bytes that look like a write-ahead log record, but it cannot contain the salt.
func newSalt() (uint32, error) {
	var b [saltSize]byte
	if _, err := rand.Read(b[:]); err != nil {
		return 0, fmt.Errorf("pebblelog: generate salt: %w", err)
	}
	return binary.LittleEndian.Uint32(b[:]) | 1, nil
}

// parseSalt returns the salt from the start of a record, or 0 if the record has none.
func parseSalt(payload []byte) uint32 {
	if len(payload) < saltEnd || payload[batchHeaderSize] != logDataKind || payload[batchHeaderSize+1] != saltSize {
		return 0
	}
	return binary.LittleEndian.Uint32(payload[batchHeaderSize+2:])
}

// checkWALTail checks the end of the newest write-ahead log file before Pebble opens it.
//
// Pebble treats an unreadable record as the end of the log and drops everything after it, unless a chunk in a later 32
// KiB block reports a synced length beyond that record. That length also leaves out data that was written in whole
// blocks. This package can be stricter, because it writes a record only after all earlier records are synced. So
// unreadable data that is followed by a valid record must have been acknowledged.
//
// Records are recognized by their salt, which is taken from the preceding records or else from the sync marker. A salt
// of 0 means unknown, and then any record counts. Damage to the very last record cannot be detected this way (see
// docs/dev/internal-formats.md). Pebble's end-of-log marker proves nothing, because Pebble can write it after a large record that is
// not yet synced.
func checkWALTail(f vfs.FS, dir string, salt uint32) (err error) {
	name, number, err := newestWAL(f, dir)
	if err != nil || name == "" {
		return err
	}
	path := f.PathJoin(dir, name)
	file, err := f.Open(path, vfs.SequentialReadsOption)
	if err != nil {
		return fmt.Errorf("pebblelog: %s: %w", path, err)
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	s := walScanner{logNumber: uint32(number), salt: salt, damageOffset: -1}
	piece := make([]byte, walBlockSize)
	for at := int64(0); ; at += walBlockSize {
		n, err := io.ReadFull(file, piece)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("pebblelog: %s: %w", path, err)
		}
		if begin, found := s.scanBlock(piece[:n], at); found {
			return fmt.Errorf("%w: %s is damaged at offset %d: this is not an interrupted write, because a record "+
				"that was saved later begins at %d%s",
				persistentlog.ErrDamaged, path, s.damageOffset, begin, storedir.DamagedAdvice)
		}
		if s.sawEndMarker || n < walBlockSize {
			return nil
		}
	}
}

// newestWAL returns the write-ahead log file with the highest number. name is empty if there is none.
func newestWAL(f vfs.FS, dir string) (name string, number uint64, err error) {
	names, err := f.List(dir)
	if err != nil {
		return "", 0, fmt.Errorf("pebblelog: %s: %w", dir, pebblefence.MapError(err))
	}
	for _, n := range names {
		digits, ok := strings.CutSuffix(n, walSuffix)
		if !ok {
			continue
		}
		if v, err := strconv.ParseUint(digits, 10, 64); err == nil && (name == "" || v > number) {
			name, number = n, v
		}
	}
	return name, number, nil
}

// walScanner scans the blocks of one write-ahead log file.
type walScanner struct {
	logNumber    uint32
	salt         uint32 // the random value that identifies this store's records; 0 if unknown
	damageOffset int64  // the offset of the first unreadable chunk, or -1
	sawEndMarker bool   // true once the end-of-log marker was found

	// These fields hold the start of a record whose salt continues in the next block.
	recordPrefix []byte
	recordOffset int64
}

// scanBlock scans the block that starts at the given file offset. found is true if a record begins after an unreadable
// chunk, and begin is then the offset of that record.
func (s *walScanner) scanBlock(b []byte, offset int64) (begin int64, found bool) {
	at := 0
	for len(b)-at >= walPlainHeader {
		if s.damageOffset < 0 && bytes.HasPrefix(b[at:], s.endMarker()) {
			s.sawEndMarker = true
			return 0, false
		}
		c, ok := s.parseChunk(b[at:])
		if ok && s.consumeChunk(c, at, offset) {
			return s.recordOffset, true
		}
		if !ok {
			s.recordPrefix = nil
			break
		}
		at += c.size
	}
	rest := b[at:]
	if len(b) == walBlockSize && len(rest) < walSyncedHeader && len(bytes.Trim(rest, "\x00")) == 0 {
		return 0, false // The block ends with padding, because no chunk header would fit.
	}
	if s.damageOffset < 0 && len(rest) > 0 {
		s.damageOffset = offset + int64(at)
	}
	if s.damageOffset < 0 {
		return 0, false
	}
	return s.searchAfterDamage(b, at, offset)
}

// consumeChunk processes chunk c, which begins at byte offset+at of the file; offset is the start of its block. It reports
// whether c proves that one of the store's records follows an unreadable chunk. That record begins at s.recordOffset.
func (s *walScanner) consumeChunk(c walChunk, at int, offset int64) bool {
	switch {
	case c.startsRecord:
		s.recordPrefix, s.recordOffset = c.payload, offset+int64(at)
	case at == 0 && s.recordPrefix != nil:
		s.recordPrefix = append(s.recordPrefix[:len(s.recordPrefix):len(s.recordPrefix)], c.payload...)
	default:
		return false
	}
	salt := parseSalt(s.recordPrefix)
	if len(s.recordPrefix) < saltEnd && at+c.size == walBlockSize {
		s.recordPrefix = bytes.Clone(s.recordPrefix) // Copy: the salt continues in the next block, which overwrites this buffer.
	} else {
		s.recordPrefix = nil
	}
	if s.damageOffset < 0 {
		if salt != 0 {
			s.salt = salt
		}
		return false
	}
	return c.startsRecord && s.salt == 0 || salt != 0 && salt == s.salt
}

// searchAfterDamage looks for a record at every position after an unreadable chunk. That chunk's length cannot be
// trusted, so the next chunk could begin anywhere. The search looks for the log number, which every chunk header
// contains.
func (s *walScanner) searchAfterDamage(b []byte, from int, offset int64) (begin int64, found bool) {
	number := binary.LittleEndian.AppendUint32(nil, s.logNumber)
	for at := from; at+walPlainHeader <= len(b); at++ {
		next := bytes.Index(b[at+7:], number)
		if next < 0 {
			return 0, false
		}
		at += next
		if c, ok := s.parseChunk(b[at:]); ok && s.consumeChunk(c, at, offset) {
			return s.recordOffset, true
		}
	}
	return 0, false
}

// walChunk is one fragment of a write-ahead log record.
type walChunk struct {
	size         int    // the size including the header
	startsRecord bool   // true if the chunk starts a record
	payload      []byte // the chunk's data, which shares memory with the block's buffer
}

// parseChunk decodes and verifies the chunk at the start of b.
func (s *walScanner) parseChunk(b []byte) (c walChunk, ok bool) {
	if len(b) < walPlainHeader {
		return walChunk{}, false
	}
	header := 0
	switch kind := b[6]; {
	case kind >= walPlainFull && kind <= walPlainLast:
		header, c.startsRecord = walPlainHeader, kind <= walPlainFirst
	case kind >= walSyncedFull && kind <= walSyncedLast:
		header, c.startsRecord = walSyncedHeader, kind <= walSyncedFirst
	default:
		return walChunk{}, false
	}
	c.size = header + int(binary.LittleEndian.Uint16(b[4:]))
	if c.size > len(b) || binary.LittleEndian.Uint32(b[7:]) != s.logNumber {
		return walChunk{}, false
	}
	if binary.LittleEndian.Uint32(b) != maskedChecksum(b[6:c.size]) {
		return walChunk{}, false
	}
	c.payload = b[header:c.size]
	return c, true
}

// endMarker returns the bytes that Pebble writes when it closes the file: an empty chunk with the next log number and
// no checksum.
func (s *walScanner) endMarker() []byte {
	return binary.LittleEndian.AppendUint32([]byte{6: walPlainFull}, s.logNumber+1)
}
