package statetext

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// These describe the snapshot of a replicated class with tables (docs/dev/internal-formats.md#tables-of-a-python-class).
const (
	pythonMark    = "\xc1T"
	pythonVersion = 1
	frameBytesMax = 1 << 20
	recordMark    = 0xf6
)

// A pythonTable is one table of a replicated class.
type pythonTable struct {
	path  string // the beginning of its lines
	key   []keyPart
	row   *pythonType
	count uint64
}

func writePythonState(to io.Writer, from *bufio.Reader) error {
	var header [len(pythonMark) + 1]byte
	if _, err := io.ReadFull(from, header[:]); err != nil {
		return partError("the head of the state", err)
	}
	if version := header[len(pythonMark)]; version != pythonVersion {
		return versionError(version)
	}
	tables, err := readPythonTables(newDecoder(nextSection(from)))
	if err != nil {
		return partError("the types of the tables", err)
	}
	if err := writeValues(to, newDecoder(nextSection(from))); err != nil {
		return partError("the fields", err)
	}
	for _, t := range tables {
		if err := t.write(to, nextSection(from)); err != nil {
			return partError("a row of "+t.path, err)
		}
	}
	return partError("the state", requireEnd(from))
}

func (t *pythonTable) write(to io.Writer, records *bufio.Reader) error {
	w := newRowWriter()
	w.isPython = true
	before, err := records.ReadBytes(recordMark)
	if len(bytes.TrimSuffix(before, []byte{recordMark})) > 0 {
		return errors.New("unexpected bytes precede the first row")
	}
	var count uint64
	for ; err == nil; count++ {
		var record []byte
		if record, err = records.ReadBytes(recordMark); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		key, row, err := readKey(w.style, unescapeRecord(record), t.key)
		if err != nil {
			return err
		}
		if err := w.writeRow(to, t.path, key, row, func() error { return t.row.add(w) }); err != nil {
			return err
		}
	}
	switch {
	case !errors.Is(err, io.EOF):
		return err
	case count != t.count:
		return fmt.Errorf("found %d rows instead of %d", count, t.count)
	case count == 0:
		return writeEmpty(to, t.path)
	}
	return nil
}

// unescapeRecord also removes the mark of the next record.
func unescapeRecord(record []byte) []byte {
	record = bytes.TrimSuffix(record, []byte{recordMark})
	record = bytes.ReplaceAll(record, []byte("\xf5\x02"), []byte{recordMark})
	return bytes.ReplaceAll(record, []byte("\xf5\x01"), []byte("\xf5"))
}

// A section reads the bytes in a series of frames. It returns io.EOF only at the empty frame that ends them.
type section struct {
	from          io.Reader
	frame, unread []byte
	err           error
}

func nextSection(from io.Reader) *bufio.Reader { return bufio.NewReader(&section{from: from}) }

func (s *section) Read(to []byte) (int, error) {
	if len(s.unread) == 0 && s.err == nil {
		s.unread, s.err = s.readFrame()
	}
	if s.err != nil {
		return 0, s.err
	}
	n := copy(to, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

func (s *section) readFrame() ([]byte, error) {
	var header [8]byte
	if err := s.readFull(header[:]); err != nil {
		return nil, err
	}
	length, checksum := binary.BigEndian.Uint32(header[:]), binary.BigEndian.Uint32(header[4:])
	if length > frameBytesMax {
		return nil, fmt.Errorf("a frame has %d bytes, but at most %d are allowed", length, frameBytesMax)
	}
	s.frame = append(s.frame[:0], make([]byte, length)...)
	switch err := s.readFull(s.frame); {
	case err != nil:
		return nil, err
	case crc32.ChecksumIEEE(s.frame) != checksum:
		return nil, errChecksum
	case length == 0:
		return nil, io.EOF
	}
	return s.frame, nil
}

func (s *section) readFull(to []byte) error {
	_, err := io.ReadFull(s.from, to)
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
