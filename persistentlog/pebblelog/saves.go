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
// A lost batch leaves two ranges that do not meet. This reveals damage that no single file shows. For example, a
// manifest that has lost its last edit still looks valid, but Pebble drops the table that only this edit referred to.
type saves struct {
	before, number uint64
	// gapAfter is the number of the last save before the first missing one, or 0 if none is missing. The merge records
	// a gap instead of failing, because Pebble would retry a failed merge forever. Open refuses a store with a gap.
	gap uint64
}

// gapUnknown is the value of gapAfter if a merge operand is unreadable.
const gapUnknown = ^uint64(0)

// saveRangeSize is the encoded size of a saveRange: a MessagePack array of three full-width integers.
const savesSize = 1 + 3*9

func (s saves) append(dst []byte) []byte {
	return appendUint64(appendUint64(appendUint64(append(dst, 0x93), s.before), s.number), s.gap)
}

func parseSaves(b []byte) (s saves, err error) {
	if len(b) != savesSize || b[0] != 0x93 || b[1] != 0xcf || b[10] != 0xcf || b[19] != 0xcf {
		return s, fmt.Errorf("malformed range of save numbers (%d bytes)", len(b))
	}
	return saves{binary.BigEndian.Uint64(b[2:]), binary.BigEndian.Uint64(b[11:]), binary.BigEndian.Uint64(b[20:])}, nil
}

// checkComplete returns an error unless the range covers all saves from the first one onwards.
func (s saves) check() error {
	switch {
	case s.gap == gapUnknown:
		return fmt.Errorf("the record that tracks save sequence numbers is damaged")
	case s.gap != 0:
		return fmt.Errorf("the saves after save %d are missing, although later saves are present", s.gap)
	case s.before != 0:
		return fmt.Errorf("the saves up to save %d are missing, although later saves are present", s.before)
	}
	return nil
}

// joinRanges merges two ranges that should be adjacent, and records a gap if they are not.
func join(older, newer saves) saves {
	joined := saves{before: older.before, number: newer.number, gap: older.gap}
	switch {
	case joined.gap != 0:
	case older.number != newer.before:
		joined.gap = older.number
	default:
		joined.gap = newer.gap
	}
	return joined
}

// saveRangeMerger is the Pebble merge operator for ranges of saves. Its name is stored in the database and must never
// change.
var savesMerger = &pebble.Merger{
	Name: "oarlock.saves",
	Merge: func(k, value []byte) (pebble.ValueMerger, error) {
		m := new(savesMerge)
		copy(m.key[:], k)
		m.all = m.read(value)
		return m, nil
	},
}

type savesMerge struct {
	key key
	all saves
}

func (m *savesMerge) read(sealed []byte) saves {
	record, err := unseal(m.key[:], sealed)
	if err != nil {
		return saves{gap: gapUnknown}
	}
	s, err := parseSaves(record)
	if err != nil {
		return saves{gap: gapUnknown}
	}
	return s
}

// MergeNewer implements pebble.ValueMerger.
func (m *savesMerge) MergeNewer(value []byte) error {
	m.all = join(m.all, m.read(value))
	return nil
}

// MergeOlder implements pebble.ValueMerger.
func (m *savesMerge) MergeOlder(value []byte) error {
	m.all = join(m.read(value), m.all)
	return nil
}

// Finish returns the merged range as one record.
func (m *savesMerge) Finish(bool) ([]byte, io.Closer, error) {
	return seal(m.key, m.all.append(make([]byte, 0, savesSize+sealSize))), nil, nil
}

// appendSaveRange records in the batch that it is the save with the given number, and that it directly follows save
// before.
func mergeSaves(batch *pebble.Batch, before, number uint64) error {
	var buf [savesSize + sealSize]byte
	k := makeKey(0, kindSaves, 0)
	sealed := seal(k, saves{before: before, number: number}.append(buf[:0]))
	op := batch.MergeDeferred(len(k), len(sealed))
	copy(op.Key, k[:])
	copy(op.Value, sealed)
	return op.Finish()
}
