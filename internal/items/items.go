// Package items defines the state that packages kv and pebblestate share: sorted keys, each with a value and an expiry
// time. Both compute the same hash and write the same snapshots, so servers of one cluster may use either.
package items

import (
	"encoding/binary"
	"math/bits"

	"github.com/cespare/xxhash/v2"
)

// Item is one key with its value.
type Item struct {
	Key, Value []byte
	Due        int64 // the cluster time at which the key expires; 0 means never
}

// Hash returns the item's share of the state hash. That hash is the sum over all items, so it does not depend on the
// order of writes.
func (it Item) Hash() uint64 {
	return mixBits(xxhash.Sum64(it.Key) + mixBits(xxhash.Sum64(it.Value)^mixBits(uint64(it.Due))))
}

// mixBits is based on the finalizer of MurmurHash3. It spreads each input bit over the whole result, so that the hashes
// of key, value and expiry cannot cancel out, within an item or in the sum over all items.
func mixBits(h uint64) uint64 {
	h = (h ^ h>>33) * 0xff51afd7ed558ccd
	h = (h ^ h>>33) * 0xc4ceb9fe1a85ec53
	return bits.RotateLeft64(h^h>>33, 29) + 0x9e3779b97f4a7c15
}

// AppendUint appends the shortest MessagePack encoding of v.
func AppendUint(b []byte, v uint64) []byte {
	switch {
	case v < 1<<7:
		return append(b, byte(v))
	case v < 1<<8:
		return append(b, 0xcc, byte(v))
	case v < 1<<16:
		return binary.BigEndian.AppendUint16(append(b, 0xcd), uint16(v))
	case v < 1<<32:
		return binary.BigEndian.AppendUint32(append(b, 0xce), uint32(v))
	}
	return binary.BigEndian.AppendUint64(append(b, 0xcf), v)
}

// AppendBinHeader appends the header of a MessagePack bin value of length n.
func AppendBinHeader(b []byte, n int) []byte {
	switch {
	case n < 1<<8:
		return append(b, 0xc4, byte(n))
	case n < 1<<16:
		return binary.BigEndian.AppendUint16(append(b, 0xc5), uint16(n))
	}
	return binary.BigEndian.AppendUint32(append(b, 0xc6), uint32(n))
}
