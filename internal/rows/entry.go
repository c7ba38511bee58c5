package rows

import (
	"bytes"
	"encoding/binary"
	"slices"
	"unsafe"
)

// An entry points to a key that is followed by space for its row. Two slices would triple the memory of the tree's nodes.
//
// The space begins with the row's length, so an overwrite changes no entry. An entry of an index has no row and no space.
type entry struct {
	data                 *byte
	keyBytes, spaceBytes uint32
}

const lengthBytes = 4

// newEntry gives the row all the space that the allocator would waste otherwise.
func newEntry(key, row []byte) entry {
	if len(row) == 0 {
		return probe(append(make([]byte, 0, max(1, len(key))), key...))
	}
	data := append(slices.Grow([]byte(nil), len(key)+lengthBytes+len(row)), key...)
	e := entry{unsafe.SliceData(data), uint32(len(key)), uint32(cap(data) - len(key))}
	e.overwrite(row)
	return e
}

// probe returns an entry without a row, which shares the memory of key.
func probe(key []byte) entry { return entry{data: unsafe.SliceData(key), keyBytes: uint32(len(key))} }

func (e entry) key() []byte   { return unsafe.Slice(e.data, e.keyBytes) }
func (e entry) space() []byte { return unsafe.Slice(e.data, e.keyBytes+e.spaceBytes)[e.keyBytes:] }

// has reports whether e is the entry of a key. The zero entry is that of no key.
func (e entry) has(key []byte) bool { return e.data != nil && bytes.Equal(e.key(), key) }

func (e entry) row() []byte {
	if e.spaceBytes == 0 {
		return nil
	}
	space := e.space()
	return slices.Clip(space[lengthBytes:][:binary.NativeEndian.Uint32(space)])
}

// suits reports whether a row fits, and wastes little more memory than a new entry would.
func (e entry) suits(row []byte) bool {
	unused := int(e.spaceBytes) - lengthBytes - len(row)
	return unused >= 0 && unused <= len(row)/4+32
}

// overwrite stores a row that fits.
func (e entry) overwrite(row []byte) {
	space := e.space()
	binary.NativeEndian.PutUint32(space, uint32(copy(space[lengthBytes:], row)))
}
