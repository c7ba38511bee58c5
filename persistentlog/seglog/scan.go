package seglog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/persistentlog"
)

const scanBufferBytes = 1 << 20

// batchScanner reads the batches of a segment in order.
type batchScanner struct {
	file     vfs.File
	salt     uint64
	fileSize int64 // the size of the file
	offset   int64 // the offset of the next batch

	buf       []byte // cached bytes of the file, starting at bufOffset
	bufOffset int64
}

func newBatchScanner(file vfs.File, salt uint64, at int64) (*batchScanner, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	return &batchScanner{file: file, salt: salt, fileSize: info.Size(), offset: at}, nil
}

// readRange returns n bytes from the given file offset, or fewer at the end of the file. The bytes are valid until the next call.
func (s *batchScanner) readRange(at int64, n int) ([]byte, error) {
	n = int(max(min(int64(n), s.fileSize-at), 0))
	if at < s.bufOffset || at+int64(n) > s.bufOffset+int64(len(s.buf)) {
		want := int(min(int64(max(n, scanBufferBytes)), s.fileSize-at))
		if cap(s.buf) < want {
			s.buf = make([]byte, want)
		}
		s.buf, s.bufOffset = s.buf[:max(want, 0)], at
		if got, err := s.file.ReadAt(s.buf, at); got < len(s.buf) {
			if err == nil || errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
	}
	from := int(at - s.bufOffset)
	return s.buf[from : from+n], nil
}

// nextBatch reads the batch at the current offset and advances past it. raw is the encoded batch, and is valid until
// the next call. The error is errNoBatch if there is no complete batch, matches errBadBatch if the batch is malformed,
// and is otherwise an I/O error.
func (s *batchScanner) nextBatch() (b parsedBatch, raw []byte, err error) {
	head, err := s.readRange(s.offset, batchHeaderSize)
	if err != nil {
		return parsedBatch{}, nil, err
	}
	size, err := batchSize(head, s.salt)
	if err != nil || int64(size) > s.fileSize-s.offset {
		return parsedBatch{}, nil, errNoBatch
	}
	if raw, err = s.readRange(s.offset, size); err != nil {
		return parsedBatch{}, nil, err
	}
	if b, err = parseBatch(raw, s.salt, s.offset); err != nil {
		return parsedBatch{}, nil, err
	}
	s.offset += int64(size)
	return b, raw, nil
}

// findLaterBatch searches the rest of the file for a batch header with the segment's salt, even if that batch is
// otherwise damaged. A batch is written only after the previous one is synced, so a match proves that the unreadable
// batch at the current offset was durable. The salt is random, so neither old contents of the file nor a client's
// command can produce a false match.
func (s *batchScanner) findLaterBatch() (at int64, found bool, err error) {
	salt := binary.BigEndian.AppendUint64(nil, s.salt)
	const saltAt = 8
	for from := s.offset + batchAlign + saltAt; from < s.fileSize; {
		b, err := s.readRange(from, scanBufferBytes)
		if err != nil {
			return 0, false, err
		}
		for skip := 0; ; {
			n := bytes.Index(b[skip:], salt)
			if n < 0 {
				break
			}
			skip += n
			if at := from + int64(skip) - saltAt; at%batchAlign == 0 {
				return at, true, nil
			}
			skip++
		}
		if len(b) <= len(salt) {
			break
		}
		from += int64(len(b) - len(salt) + 1)
	}
	return 0, false, nil
}

func isNotExist(err error) bool { return errors.Is(err, fs.ErrNotExist) }

func isTooShort(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) }

// readHeader reads a segment's header and checks it against the file's name and the store id. The error matches
// errNoHeader if the header is unreadable or belongs to another segment, which means that the file is either unused or
// damaged.
func (l *Log) readHeader(seg *segment) (h segmentHeader, err error) {
	file, err := seg.openForRead(l.fs)
	if err != nil {
		return h, fmt.Errorf("seglog: %s: %w", seg.path, err)
	}
	b := make([]byte, headerSize)
	if _, err := file.ReadAt(b, 0); err != nil && !errors.Is(err, io.EOF) {
		return h, fmt.Errorf("seglog: %s: %w", seg.path, err)
	}
	if h, err = parseHeader(b); errors.Is(err, persistentlog.ErrFormatVersion) {
		return h, fmt.Errorf("seglog: %s: %w", seg.path, err)
	} else if err != nil {
		return h, fmt.Errorf("%w: %w", errNoHeader, err)
	}
	if h.number != seg.number || h.store != l.identity.Store {
		return h, fmt.Errorf("%w: the header belongs to segment %d of store %s", errNoHeader, h.number, h.store)
	}
	seg.salt = h.salt
	return h, nil
}

var errNoHeader = errors.New("the segment has no valid header")
