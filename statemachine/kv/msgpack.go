package kv

import (
	"encoding/binary"
	"math"

	"github.com/oarlock/oarlock/internal/items"
)

// This package encodes and decodes MessagePack without a library. Every server decodes every command, and a reader that
// points into the command's bytes does so without allocating.

const (
	tagNil   = 0xc0
	tagFalse = 0xc2
	tagTrue  = 0xc3
)

func appendArray(b []byte, n int) []byte {
	if n < 16 {
		return append(b, 0x90|byte(n))
	}
	return binary.BigEndian.AppendUint32(append(b, 0xdd), uint32(n))
}

func appendUint(b []byte, v uint64) []byte { return items.AppendUint(b, v) }

func appendInt(b []byte, v int64) []byte {
	if v >= 0 {
		return appendUint(b, uint64(v))
	}
	return binary.BigEndian.AppendUint64(append(b, 0xd3), uint64(v))
}

func appendBool(b []byte, v bool) []byte {
	if v {
		return append(b, tagTrue)
	}
	return append(b, tagFalse)
}

func appendBin[S ~string | ~[]byte](b []byte, v S) []byte {
	return append(items.AppendBinHeader(b, len(v)), v...)
}

// appendBinOrNil encodes a nil slice as nil, which means "no value", and an empty slice as an empty bin.
func appendBinOrNil(b, v []byte) []byte {
	if v == nil {
		return append(b, tagNil)
	}
	return appendBin(b, v)
}

// msgpackReader decodes one MessagePack message. After unexpected input it sets failed and returns only zero values, so
// the caller needs a single check at the end.
type msgpackReader struct {
	rest   []byte
	failed bool
}

// consumedAll reports whether the whole message was read without an error.
func (r *msgpackReader) consumedAll() bool { return !r.failed && len(r.rest) == 0 }

func (r *msgpackReader) fail() { r.failed, r.rest = true, nil }

func (r *msgpackReader) readRaw(n uint64) []byte {
	if n > uint64(len(r.rest)) {
		r.fail()
		return nil
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

func (r *msgpackReader) readTag() byte {
	b := r.readRaw(1)
	if b == nil {
		return 0
	}
	return b[0]
}

// readNumber reads a big-endian unsigned integer of size bytes.
func (r *msgpackReader) readNumber(size uint64) uint64 {
	var v uint64
	for _, b := range r.readRaw(size) {
		v = v<<8 | uint64(b)
	}
	return v
}

func (r *msgpackReader) readArrayLen() int {
	switch tag := r.readTag(); {
	case tag&0xf0 == 0x90:
		return int(tag & 0x0f)
	case tag == 0xdc:
		return int(r.readNumber(2))
	case tag == 0xdd:
		return int(r.readNumber(4))
	}
	r.fail()
	return 0
}

func (r *msgpackReader) readInt() int64 {
	switch tag := r.readTag(); {
	case tag < 0x80:
		return int64(tag)
	case tag >= 0xe0:
		return int64(int8(tag))
	case tag == 0xcc:
		return int64(r.readNumber(1))
	case tag == 0xcd:
		return int64(r.readNumber(2))
	case tag == 0xce:
		return int64(r.readNumber(4))
	case tag == 0xcf:
		v := r.readNumber(8)
		if v > math.MaxInt64 {
			r.fail()
			return 0
		}
		return int64(v)
	case tag == 0xd0:
		return int64(int8(r.readNumber(1)))
	case tag == 0xd1:
		return int64(int16(r.readNumber(2)))
	case tag == 0xd2:
		return int64(int32(r.readNumber(4)))
	case tag == 0xd3:
		return int64(r.readNumber(8))
	}
	r.fail()
	return 0
}

func (r *msgpackReader) readBool() bool {
	switch r.readTag() {
	case tagTrue:
		return true
	case tagFalse:
		return false
	}
	r.fail()
	return false
}

// readBytesOrNil reads a bin, a str or nil. The result shares memory with the message, and is not nil for an empty
// value.
func (r *msgpackReader) readBytesOrNil() []byte {
	var size uint64
	switch tag := r.readTag(); {
	case r.failed || tag == tagNil:
		return nil
	case tag&0xe0 == 0xa0:
		size = uint64(tag & 0x1f)
	case tag == 0xc4 || tag == 0xd9:
		size = r.readNumber(1)
	case tag == 0xc5 || tag == 0xda:
		size = r.readNumber(2)
	case tag == 0xc6 || tag == 0xdb:
		size = r.readNumber(4)
	default:
		r.fail()
		return nil
	}
	if r.failed {
		return nil
	}
	return r.readRaw(size)
}

func (r *msgpackReader) readBytes() []byte {
	b := r.readBytesOrNil()
	if b == nil {
		r.fail()
	}
	return b
}
