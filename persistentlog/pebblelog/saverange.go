package pebblelog

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"
)

// saveRange represents the consecutive saves that follow save number before, up to and including save number last.
// Every batch adds its own range as a merge operand, and Pebble merges the ranges when it flushes, compacts or reads.
// In an intact store, the merged range covers every save.
//
// A lost batch leaves two ranges that are not adjacent. This reveals damage that no single file shows. For example, a
// manifest that has lost its last edit still looks valid, but Pebble drops the table that only this edit referred to.
type saveRange struct {
	before, last uint64
	// gapAfter is the number of the last save before the first missing one, or 0 if none is missing. The merge records
	// a gap instead of failing, because Pebble would retry a failed merge forever. Open refuses a store with a gap.
	gapAfter uint64
}

// gapUnknown is the value of gapAfter if a merge operand is unreadable.
const gapUnknown = ^uint64(0)

// saveRangeSize is the encoded size of a saveRange: a MessagePack array of three full-width integers.
const saveRangeSize = 1 + 3*9

func (s saveRange) appendTo(dst []byte) []byte {
	return appendUint64(appendUint64(appendUint64(append(dst, 0x93), s.before), s.last), s.gapAfter)
}

func parseSaveRange(b []byte) (s saveRange, err error) {
	if len(b) != saveRangeSize || b[0] != 0x93 || b[1] != 0xcf || b[10] != 0xcf || b[19] != 0xcf {
		return s, fmt.Errorf("malformed range of save numbers (%d bytes)", len(b))
	}
	return saveRange{binary.BigEndian.Uint64(b[2:]), binary.BigEndian.Uint64(b[11:]), binary.BigEndian.Uint64(b[20:])}, nil
}

// checkComplete returns an error unless the range covers all saves from the first one onwards.
func (s saveRange) checkComplete() error {
	switch {
	case s.gapAfter == gapUnknown:
		return fmt.Errorf("the record that tracks save sequence numbers is damaged")
	case s.gapAfter != 0:
		return fmt.Errorf("the saves after save %d are missing, although later saves are present", s.gapAfter)
	case s.before != 0:
		return fmt.Errorf("the saves up to save %d are missing, although later saves are present", s.before)
	}
	return nil
}

// joinRanges merges two ranges that should be adjacent, and records a gap if they are not.
func joinRanges(older, newer saveRange) saveRange {
	joined := saveRange{before: older.before, last: newer.last, gapAfter: older.gapAfter}
	switch {
	case joined.gapAfter != 0:
	case older.last != newer.before:
		joined.gapAfter = older.last
	default:
		joined.gapAfter = newer.gapAfter
	}
	return joined
}

// saveRangeMerger is the Pebble merge operator for ranges of saves. Its name is stored in the database and must never
// change.
var saveRangeMerger = &pebble.Merger{
	Name: "oarlock.saves",
	Merge: func(k, value []byte) (pebble.ValueMerger, error) {
		m := new(saveRangeMerge)
		copy(m.key[:], k)
		m.merged = m.decodeOperand(value)
		return m, nil
	},
}

type saveRangeMerge struct {
	key    recordKey
	merged saveRange
}

func (m *saveRangeMerge) decodeOperand(sealed []byte) saveRange {
	record, err := verifyChecksum(m.key[:], sealed)
	if err != nil {
		return saveRange{gapAfter: gapUnknown}
	}
	s, err := parseSaveRange(record)
	if err != nil {
		return saveRange{gapAfter: gapUnknown}
	}
	return s
}

// MergeNewer implements pebble.ValueMerger.
func (m *saveRangeMerge) MergeNewer(value []byte) error {
	m.merged = joinRanges(m.merged, m.decodeOperand(value))
	return nil
}

// MergeOlder implements pebble.ValueMerger.
func (m *saveRangeMerge) MergeOlder(value []byte) error {
	m.merged = joinRanges(m.decodeOperand(value), m.merged)
	return nil
}

// Finish returns the merged range as one record.
func (m *saveRangeMerge) Finish(bool) ([]byte, io.Closer, error) {
	return appendChecksum(m.key, m.merged.appendTo(make([]byte, 0, saveRangeSize+checksumSize))), nil, nil
}

// appendSaveRange adds the range of saves (before, number] to the batch. number is the batch's own save number, and
// before is that of the previous save.
func appendSaveRange(batch *pebble.Batch, before, number uint64) error {
	var buf [saveRangeSize + checksumSize]byte
	k := makeKey(0, kindSaveRange, 0)
	sealed := appendChecksum(k, saveRange{before: before, last: number}.appendTo(buf[:0]))
	op := batch.MergeDeferred(len(k), len(sealed))
	copy(op.Key, k[:])
	copy(op.Value, sealed)
	return op.Finish()
}
