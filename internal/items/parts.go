package items

import (
	"bufio"
	"io"
	"math"
)

// SnapshotStart is the beginning of every snapshot.
const SnapshotStart = string(rune(snapshotVersion)) + "\xaa" + snapshotName

// FirstItemOffset is the position of the first item in a snapshot.
const FirstItemOffset = len(SnapshotStart) + 1 + 8

// SnapshotBytes returns the space that the item takes in a snapshot.
func (it Item) SnapshotBytes() int {
	var buffer [32]byte
	headers := AppendBinHeader(AppendBinHeader(append(buffer[:0], 0x93), len(it.Key)), len(it.Value))
	return len(AppendUint(headers, uint64(it.Due))) + len(it.Key) + len(it.Value)
}

// ReadPart passes count items from the middle of a snapshot to add, which must copy any bytes that it keeps. It verifies
// nothing, so ReadSnapshot must have accepted the whole snapshot.
func ReadPart(stream io.Reader, count int64, add func(Item) error) error {
	s := &snapshotReader{in: bufio.NewReaderSize(stream, bufferBytes)}
	var it Item
	for range count {
		s.readNumber(0, 1) // the header of the array
		it = Item{Key: s.readBin(it.Key, math.MaxInt32), Value: s.readBin(it.Value, math.MaxInt32), Due: s.readExpiry()}
		if s.err != nil {
			return s.err
		}
		if err := add(it); err != nil {
			return err
		}
	}
	return nil
}
