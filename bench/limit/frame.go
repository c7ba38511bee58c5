package limit

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// A frame has the same form on the wire and on disk. The header holds the length of the rest, a CRC32C of everything
// after the checksum, the kind, a number and the commit number. In a batch, length-prefixed entries follow.
const (
	frameHeaderBytes = 4 + 4 + 1 + 8 + 8
	frameBytesMax    = 64 << 20
)

const (
	kindBatch   = 1 // carries the batch number and the newest committed batch number
	kindConfirm = 2 // carries the number of a read round; a follower responds without a sync
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var errFrame = errors.New("limit: damaged frame")

// sealFrame writes the header into the first frameHeaderBytes of b.
func sealFrame(b []byte, kind byte, number, commit uint64) {
	binary.LittleEndian.PutUint32(b, uint32(len(b)-4))
	b[8] = kind
	binary.LittleEndian.PutUint64(b[9:], number)
	binary.LittleEndian.PutUint64(b[17:], commit)
	binary.LittleEndian.PutUint32(b[4:], crc32.Checksum(b[8:], castagnoli))
}

func appendEntry(b, command []byte) []byte {
	return append(binary.LittleEndian.AppendUint32(b, uint32(len(command))), command...)
}

// readFrame reads a frame into buf, which grows as needed.
func readFrame(in *bufio.Reader, buf []byte) ([]byte, error) {
	head, err := in.Peek(4)
	if err != nil {
		return nil, err
	}
	size := int(binary.LittleEndian.Uint32(head))
	if size < frameHeaderBytes-4 || size > frameBytesMax {
		return nil, fmt.Errorf("%w: invalid size of %d bytes", errFrame, size)
	}
	if cap(buf) < 4+size {
		buf = make([]byte, (4+size)*5/4)
	}
	buf = buf[:4+size]
	if _, err := io.ReadFull(in, buf); err != nil {
		return nil, err
	}
	if crc32.Checksum(buf[8:], castagnoli) != binary.LittleEndian.Uint32(buf[4:]) {
		return nil, fmt.Errorf("%w: checksum mismatch", errFrame)
	}
	return buf, nil
}

// hasWholeFrame reports whether a complete frame is buffered. Such a frame can share a sync with the previous one.
func hasWholeFrame(in *bufio.Reader) bool {
	if in.Buffered() < 4 {
		return false
	}
	head, err := in.Peek(4)
	return err == nil && in.Buffered() >= 4+int(binary.LittleEndian.Uint32(head))
}

// machine is a minimal state machine. It counts commands and combines their first bytes into one value.
type machine struct {
	count  uint64
	digest uint32
}

// apply executes the entries of a batch.
func (m *machine) apply(frame []byte) error {
	rest := frame[frameHeaderBytes:]
	for len(rest) > 0 {
		if len(rest) < 4 || len(rest)-4 < int(binary.LittleEndian.Uint32(rest)) {
			return fmt.Errorf("%w: an entry runs past the end", errFrame)
		}
		size := int(binary.LittleEndian.Uint32(rest))
		m.count++
		if size > 0 {
			m.digest = m.digest*31 + uint32(rest[4])
		}
		rest = rest[4+size:]
	}
	return nil
}
