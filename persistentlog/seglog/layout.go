package seglog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// FormatVersion is the version of the format on disk. A store with a newer version is refused.
const FormatVersion = 1

// A segment consists of a header page followed by batches. Integers are big endian, and checksums are CRC32C.
// docs/dev/internal-formats.md specifies the layout.
const (
	headerSize  = 4096
	headerMagic = "oarsegm"

	batchHeaderSize = 40
	batchAlign      = 8
	batchBytesMax   = 1 << 30
	itemHeaderSize  = 16
)

// segmentHeader is the first page of a segment.
type segmentHeader struct {
	number uint64 // the segment's number, unique among all segments that have ever held data
	salt   uint64 // a random value that every batch of the segment repeats
	store  raft.StoreID
	// These fields identify the previous segment and locate its closing record (seal). They are zero in the first segment
	// of a store.
	prevNumber uint64
	sealOffset uint64
	sealSize   uint32
}

func (h segmentHeader) encode(b []byte) {
	clear(b[:headerSize])
	copy(b, headerMagic)
	b[7] = FormatVersion
	binary.BigEndian.PutUint64(b[8:], h.number)
	binary.BigEndian.PutUint64(b[16:], h.salt)
	copy(b[24:], h.store[:])
	binary.BigEndian.PutUint64(b[40:], h.prevNumber)
	binary.BigEndian.PutUint64(b[48:], h.sealOffset)
	binary.BigEndian.PutUint32(b[56:], h.sealSize)
	binary.BigEndian.PutUint32(b[headerSize-4:], crc32.Checksum(b[:headerSize-4], castagnoli))
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func parseHeader(b []byte) (h segmentHeader, err error) {
	if len(b) < headerSize || string(b[:7]) != headerMagic {
		return h, errors.New("the file does not begin with the header of a segment")
	}
	if got := crc32.Checksum(b[:headerSize-4], castagnoli); got != binary.BigEndian.Uint32(b[headerSize-4:]) {
		return h, errors.New("the checksum of the header is wrong")
	}
	if b[7] != FormatVersion {
		return h, fmt.Errorf("%w: the segment has version %d, but this release reads version %d", persistentlog.ErrFormatVersion, b[7], FormatVersion)
	}
	h.number, h.salt = binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint64(b[16:])
	copy(h.store[:], b[24:40])
	h.prevNumber, h.sealOffset = binary.BigEndian.Uint64(b[40:]), binary.BigEndian.Uint64(b[48:])
	h.sealSize = binary.BigEndian.Uint32(b[56:])
	return h, nil
}

// batchKind is the type of a batch.
type batchKind uint8

const (
	batchSave       batchKind = 1 // the updates of one save; may be empty
	batchCheckpoint batchKind = 2 // the metadata of every group; each segment has exactly one, as its first batch
	batchSeal       batchKind = 3 // the last batch of a segment that has a successor
)

// parsedBatch is a batch that was read from a segment and has a valid checksum.
type parsedBatch struct {
	kind       batchKind
	saveNumber uint64 // the save number
	checksum   uint32
	size       int // the size in bytes, including the header and the padding
	itemCount  uint32
	items      []byte // the encoded items, including the padding
}

var (
	// errNoBatch means that there is no complete batch at the given offset.
	errNoBatch = errors.New("incomplete batch")
	// errBadBatch means that a batch has a valid checksum but invalid contents.
	errBadBatch = errors.New("malformed batch")
)

// beginBatch appends space for a batch header, which finishBatch fills in later.
func beginBatch(buf []byte) []byte { return append(buf, make([]byte, batchHeaderSize)...) }

// padBatch pads the batch that starts at offset begin of buf to a multiple of batchAlign.
func padBatch(buf []byte, begin int) []byte {
	var zeros [batchAlign]byte
	return append(buf, zeros[:-(len(buf)-begin)&(batchAlign-1)]...)
}

// finishBatch fills in the header of a padded batch and returns the batch's checksum. offset is the position in the
// segment at which the batch will be written.
func finishBatch(b []byte, salt uint64, offset int64, number uint64, kind batchKind, count int) (sum uint32) {
	putBatchHeader(b, salt, offset, number, kind, count)
	return putBatchChecksum(b, nil)
}

// putBatchHeader fills in all of the header of a padded batch except its checksum.
func putBatchHeader(b []byte, salt uint64, offset int64, number uint64, kind batchKind, count int) {
	binary.BigEndian.PutUint32(b[4:], uint32(len(b)))
	binary.BigEndian.PutUint64(b[8:], salt)
	binary.BigEndian.PutUint64(b[16:], number)
	binary.BigEndian.PutUint32(b[24:], uint32(kind)<<24)
	binary.BigEndian.PutUint32(b[28:], uint32(offset))
	binary.BigEndian.PutUint32(b[32:], uint32(count))
	binary.BigEndian.PutUint32(b[36:], 0)
}

// gap is space in a batch for data that has not been copied there yet.
type gap struct {
	offset int
	data   []byte
}

// gapPieceBytes is how much of a gap is filled at a time. A piece and its copy fit in a processor's first cache.
const gapPieceBytes = 12 << 10

// putBatchChecksum fills the gaps of an otherwise complete batch, and then stores and returns its checksum. gaps must be
// in ascending order. Each piece is checksummed right after it was copied, so a large batch passes through memory once.
//
// The blocks' own checksums could replace that work. But a block that has changed in memory would then invalidate its
// batch, and recovery could mistake an acknowledged save for a torn write.
func putBatchChecksum(b []byte, gaps []gap) (sum uint32) {
	summed := 4
	for _, g := range gaps {
		end := g.offset
		for piece := range slices.Chunk(g.data, gapPieceBytes) {
			end += copy(b[end:], piece)
			sum = crc32.Update(sum, castagnoli, b[summed:end])
			summed = end
		}
	}
	sum = crc32.Update(sum, castagnoli, b[summed:])
	binary.BigEndian.PutUint32(b, sum)
	return sum
}

// batchSize returns the size recorded in the batch header at the start of b. It returns errNoBatch if b does not begin
// with a plausible header that has the given salt.
func batchSize(b []byte, salt uint64) (int, error) {
	if len(b) < batchHeaderSize || binary.BigEndian.Uint64(b[8:]) != salt {
		return 0, errNoBatch
	}
	size := binary.BigEndian.Uint32(b[4:])
	if size < batchHeaderSize || size%batchAlign != 0 || size > batchBytesMax {
		return 0, errNoBatch
	}
	return int(size), nil
}

// parseBatch decodes the batch at the start of b, which was read from the given offset of a segment. Any error is
// errNoBatch or matches errBadBatch.
func parseBatch(b []byte, salt uint64, offset int64) (parsedBatch, error) {
	size, err := batchSize(b, salt)
	if err != nil || size > len(b) {
		return parsedBatch{}, errNoBatch
	}
	b = b[:size]
	sum := crc32.Checksum(b[4:], castagnoli)
	if sum != binary.BigEndian.Uint32(b) || uint32(offset) != binary.BigEndian.Uint32(b[28:]) {
		return parsedBatch{}, errNoBatch
	}
	p := parsedBatch{
		kind: batchKind(b[24]), saveNumber: binary.BigEndian.Uint64(b[16:]), checksum: sum, size: size,
		itemCount: binary.BigEndian.Uint32(b[32:]), items: b[batchHeaderSize:],
	}
	if p.kind < batchSave || p.kind > batchSeal || b[25]|b[26]|b[27]|b[36]|b[37]|b[38]|b[39] != 0 {
		return parsedBatch{}, fmt.Errorf("%w: invalid header %x", errBadBatch, b[24:batchHeaderSize])
	}
	rest := p.items
	for range p.itemCount {
		if _, rest, err = splitItem(rest); err != nil {
			return parsedBatch{}, err
		}
	}
	if len(rest) >= batchAlign || len(bytes.Trim(rest, "\x00")) != 0 {
		return parsedBatch{}, fmt.Errorf("%w: %d unexpected bytes after the last of %d items", errBadBatch, len(rest), p.itemCount)
	}
	return p, nil
}

// itemKind is the type of an item in a batch.
type itemKind uint8

const (
	itemHardState         itemKind = 1  // a hard state record
	itemBootstrap         itemKind = 2  // a bootstrap record
	itemLocalSnapshot     itemKind = 3  // the metadata of a snapshot that this server took
	itemInstalledSnapshot itemKind = 4  // the metadata of a snapshot from another server; discards the group's log
	itemCommit            itemKind = 5  // the commit index, 8 bytes
	itemBlock             itemKind = 6  // a block, which replaces all entries from its first index onwards
	itemCompact           itemKind = 7  // the index of the first entry that is kept, 8 bytes
	itemDestroy           itemKind = 8  // no data; removes the group
	itemMovedBlock        itemKind = 9  // a block copied from an older segment, which replaces only the original
	itemEmptyUpdate       itemKind = 10 // no data; records an empty update, which is enough to create the group

	itemGroup      itemKind = 16 // starts a group in a checkpoint: first, next and commit index, 8 bytes each
	itemTermRuns   itemKind = 17 // in a checkpoint: the first index and the term of each term run, 8 bytes each
	itemMembership itemKind = 18 // in a checkpoint: a membership block

	itemNextSegment    itemKind = 32 // once in each seal, with group 0: the next segment's number and salt, 8 bytes each
	itemPositions      itemKind = 33 // in a seal: the positions of live blocks
	itemMovedPositions itemKind = 34 // in a seal: the positions of live blocks that were copied from older segments
)

// batchItem is one record inside a batch.
type batchItem struct {
	kind  itemKind
	group raft.GroupID
	data  []byte
}

// appendItem appends an item header. The caller appends the data and then calls endItem to fill in the length.
func appendItem(buf []byte, kind itemKind, group raft.GroupID) []byte {
	buf = append(buf, byte(kind), 0, 0, 0, 0, 0, 0, 0)
	return binary.BigEndian.AppendUint64(buf, uint64(group))
}

// endItem fills in the length of the item whose header begins at buf[at].
func endItem(buf []byte, at int) []byte {
	binary.BigEndian.PutUint32(buf[at+4:], uint32(len(buf)-at-itemHeaderSize))
	return buf
}

func splitItem(b []byte) (it batchItem, rest []byte, err error) {
	if len(b) < itemHeaderSize {
		return it, nil, fmt.Errorf("%w: truncated item (%d bytes)", errBadBatch, len(b))
	}
	size := int64(binary.BigEndian.Uint32(b[4:]))
	if b[1] != 0 || b[2] != 0 || b[3] != 0 || size > int64(len(b)-itemHeaderSize) {
		return it, nil, fmt.Errorf("%w: an item has %d bytes, but only %d are left", errBadBatch, size, len(b))
	}
	end := itemHeaderSize + int(size)
	it = batchItem{kind: itemKind(b[0]), group: raft.GroupID(binary.BigEndian.Uint64(b[8:])), data: b[itemHeaderSize:end:end]}
	return it, b[end:], nil
}

// forEachItem calls do with each item and the offset of the item's data within the batch.
func (p parsedBatch) forEachItem(do func(it batchItem, offset int) error) error {
	rest := p.items
	for range p.itemCount {
		offset := p.size - len(rest) + itemHeaderSize
		it, next, err := splitItem(rest)
		if err == nil {
			err = do(it, offset)
		}
		if err != nil {
			return err
		}
		rest = next
	}
	return nil
}

// decodeUint64s decodes an item that consists of exactly count integers.
func (it batchItem) decodeUint64s(count int) ([]uint64, error) {
	if len(it.data) != 8*count {
		return nil, fmt.Errorf("%w: an item of kind %d has the wrong length, %d bytes", errBadBatch, it.kind, len(it.data))
	}
	values := make([]uint64, count)
	for i := range values {
		values[i] = binary.BigEndian.Uint64(it.data[8*i:])
	}
	return values, nil
}
