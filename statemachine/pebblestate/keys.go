package pebblestate

import (
	"encoding/binary"

	"github.com/oarlock/oarlock/internal/items"
)

// The first byte of a database key selects a key space. The comments list the remaining parts of the key
// (docs/dev/internal-formats.md).
const (
	spaceDeadlines = 'd' // generation, expiry time, key; the value is empty
	spaceItems     = 'i' // generation, key; the value is the expiry time as a varint, and the application's value
	spaceMeta      = 'm' // no further parts; the value is the encoded meta struct
	spaceBatches   = 'n' // the number of a batch; the value is empty
	spaceRecords   = 'r' // generation, key of one of the server's records
)

// generation is a number in each database key that tells which state the key belongs to. A restore writes its keys with
// the next generation, and then switches to that generation in one transaction.
type generation uint32

// prefixBytes is the length of a database key's prefix: one byte for the key space and four for the generation.
const prefixBytes = 1 + 4

// key appends the database key for a key in the given space.
func (g generation) key(b []byte, space byte, key []byte) []byte {
	return append(binary.BigEndian.AppendUint32(append(b, space), uint32(g)), key...)
}

// end returns the first database key after this generation's part of a space.
func (g generation) end(space byte) []byte { return (g + 1).key(nil, space, nil) }

// deadlineKey appends the database key that records when a key expires.
func (g generation) deadlineKey(b []byte, due int64, key []byte) []byte {
	return append(binary.BigEndian.AppendUint64(g.key(b, spaceDeadlines, nil), uint64(due)), key...)
}

// parseDeadlineKey is the inverse of deadlineKey.
func parseDeadlineKey(stored []byte) (due int64, key []byte) {
	return int64(binary.BigEndian.Uint64(stored[prefixBytes:])), stored[prefixBytes+8:]
}

// appendStored appends the database value of an item.
func appendStored(b []byte, it items.Item) []byte {
	return append(binary.AppendUvarint(b, uint64(it.Due)), it.Value...)
}

// parseStored is the inverse of appendStored. The item shares memory with the arguments.
func parseStored(key, stored []byte) items.Item {
	due, size := binary.Uvarint(stored)
	return items.Item{Key: key, Value: stored[size:], Due: int64(due)}
}

var metaKey = []byte{spaceMeta}

// meta describes the current state. Every transaction stores it.
type meta struct {
	Generation generation
	Index      uint64 // the last entry that the state includes
	Count      uint64 // the number of keys
	Hash       uint64
	Version    uint64 // the active application version, stored so that queries read it with the state
	// Filled is true if the state was changed outside of a server. Other servers would not have such changes.
	Filled bool
}

func parseMeta(encoded []byte) (m meta, err error) {
	_, err = binary.Decode(encoded, binary.BigEndian, &m)
	return m, err
}
