package persistentlog

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A snapshot file begins with a checksummed header that contains the snapshot's metadata. The data follows in pieces of
// equal size, each followed by its own checksum. A reader can therefore verify the data from any offset, and an
// interrupted transfer can verify the part that it already has. docs/dev/internal-formats.md specifies the layout.
const (
	headerMagic       = "oarsnap\x01" // The last byte is the format version.
	headerPrefixBytes = 20            // the size of the magic and of three lengths: piece, header and metadata record
	headerBytesMax    = 1 << 20       // the maximum size of a header
	pieceBytesMin     = 1 << 9
	pieceBytesMax     = 1 << 24
	checksumBytes     = 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// fileLayout describes the positions of the header and the pieces in one snapshot file.
type fileLayout struct {
	headerBytes int64 // the length of the header, which is also the offset of the first piece
	pieceBytes  int64 // the number of snapshot bytes in each piece; the last piece may be shorter
}

// pieceOffset returns the file offset at which a piece begins.
func (l fileLayout) pieceOffset(piece int64) int64 {
	return l.headerBytes + piece*(l.pieceBytes+checksumBytes)
}

// fileSize returns the length of the file for a snapshot of size bytes.
func (l fileLayout) fileSize(size int64) int64 {
	pieces := (size + l.pieceBytes - 1) / l.pieceBytes
	return l.headerBytes + size + pieces*checksumBytes
}

// pieceChecksum returns the checksum of a piece. The checksum includes the piece's number, so a piece in the wrong
// position is detected.
func pieceChecksum(piece int64, b []byte) uint32 {
	var number [8]byte
	binary.BigEndian.PutUint64(number[:], uint64(piece))
	return crc32.Update(crc32.Checksum(number[:], castagnoli), castagnoli, b)
}

// newFileLayout returns the layout for a new file. The header has space for the longest encoding of the snapshot's size
// and checksum, because a local snapshot's size and checksum are known only after it has been written.
func newFileLayout(meta raft.SnapshotMeta, piece int64) fileLayout {
	meta.Size, meta.Checksum = math.MaxInt64, math.MaxUint32
	return fileLayout{headerBytes: headerPrefixBytes + int64(len(wire.AppendSnapshotMeta(nil, meta))) + checksumBytes, pieceBytes: piece}
}

// encodeHeader encodes a header and verifies that it can be decoded again.
func encodeHeader(meta raft.SnapshotMeta, l fileLayout) ([]byte, error) {
	h := make([]byte, headerPrefixBytes, l.headerBytes)
	copy(h, headerMagic)
	h = wire.AppendSnapshotMeta(h, meta)
	record := len(h) - headerPrefixBytes
	if int64(len(h)) > l.headerBytes-checksumBytes || l.headerBytes > headerBytesMax {
		return nil, fmt.Errorf("snapshot metadata of %d bytes does not fit in a header of %d bytes (maximum header size: %d)", record, l.headerBytes, headerBytesMax)
	}
	binary.BigEndian.PutUint32(h[8:], uint32(l.pieceBytes))
	binary.BigEndian.PutUint32(h[12:], uint32(l.headerBytes))
	binary.BigEndian.PutUint32(h[16:], uint32(record))
	h = h[:l.headerBytes-checksumBytes]
	h = binary.BigEndian.AppendUint32(h, crc32.Checksum(h, castagnoli))
	if _, err := wire.DecodeSnapshotMeta(h[headerPrefixBytes : headerPrefixBytes+record]); err != nil {
		return nil, fmt.Errorf("the encoded snapshot metadata cannot be decoded: %w", err)
	}
	return h, nil
}

// readHeader reads and verifies a file's header. The error matches ErrDamaged if the header is corrupt, or
// ErrFormatVersion if a newer version wrote it.
func readHeader(file File) (raft.SnapshotMeta, fileLayout, error) {
	size, err := file.Size()
	if err != nil {
		return raft.SnapshotMeta{}, fileLayout{}, err
	}
	fixed := make([]byte, headerPrefixBytes)
	if size < headerPrefixBytes {
		return raft.SnapshotMeta{}, fileLayout{}, fmt.Errorf("%w: the file is too short to contain a header (%d bytes)", ErrDamaged, size)
	}
	if err := readFull(file, fixed, 0); err != nil {
		return raft.SnapshotMeta{}, fileLayout{}, err
	}
	if string(fixed[:8]) != headerMagic {
		if string(fixed[:7]) == headerMagic[:7] && fixed[7] > headerMagic[7] {
			return raft.SnapshotMeta{}, fileLayout{}, fmt.Errorf("%w: snapshot file has the unsupported version %d", ErrFormatVersion, fixed[7])
		}
		return raft.SnapshotMeta{}, fileLayout{}, fmt.Errorf("%w: not a snapshot file", ErrDamaged)
	}
	l := fileLayout{headerBytes: int64(binary.BigEndian.Uint32(fixed[12:])), pieceBytes: int64(binary.BigEndian.Uint32(fixed[8:]))}
	record := int64(binary.BigEndian.Uint32(fixed[16:]))
	if l.headerBytes > min(size, headerBytesMax) || headerPrefixBytes+record > l.headerBytes-checksumBytes || l.pieceBytes < pieceBytesMin || l.pieceBytes > pieceBytesMax {
		return raft.SnapshotMeta{}, fileLayout{}, fmt.Errorf("%w: invalid sizes in the header: header %d, record %d, piece %d bytes", ErrDamaged, l.headerBytes, record, l.pieceBytes)
	}
	h := make([]byte, l.headerBytes)
	if err := readFull(file, h, 0); err != nil {
		return raft.SnapshotMeta{}, fileLayout{}, err
	}
	if got, want := crc32.Checksum(h[:l.headerBytes-checksumBytes], castagnoli), binary.BigEndian.Uint32(h[l.headerBytes-checksumBytes:]); got != want {
		return raft.SnapshotMeta{}, fileLayout{}, fmt.Errorf("%w: header has checksum %08x, want %08x", ErrDamaged, got, want)
	}
	meta, err := wire.DecodeSnapshotMeta(h[headerPrefixBytes : headerPrefixBytes+record])
	if err != nil {
		return raft.SnapshotMeta{}, fileLayout{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return meta, l, nil
}
