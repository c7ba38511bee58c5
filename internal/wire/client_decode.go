package wire

import (
	"math"

	"github.com/oarlock/oarlock/raft"
)

// The client protocol has its own decoder. Clients may use any MessagePack library, so this decoder accepts every valid
// encoding of a value. Messages between servers allow only the shortest encoding.

const rpcNil = 0xc0

func rpcAppendBytes(buf, b []byte) []byte { return append(raft.AppendEntryHeader(buf, len(b)), b...) }

// rpcTextMax limits the length of an outgoing text, because an error message can quote input of any size.
const rpcTextMax = 1 << 12

func rpcAppendText(buf []byte, s string) []byte {
	return appendStr(buf, validText(s, rpcTextMax))
}

// rpcToken is one MessagePack token: a scalar with its payload, or the header of an array or a map.
type rpcToken struct {
	size        uint64 // the token's length in bytes; for a container, only its header
	headerBytes int    // the number of bytes before the payload
	children    uint64 // for a container, its number of elements, or of keys plus values
	kind        rpcKind
}

type rpcKind uint8

const (
	rpcOther rpcKind = iota // floats, extensions
	rpcNull
	rpcBool
	rpcUint
	rpcNegative
	rpcString // str or bin
	rpcArray
	rpcMap
)

// rpcReadToken reads the token at the start of b. The size is 0 if b is too short for the header. ok is false for the
// byte 0xc1, which MessagePack never uses. The size may exceed len(b), so the caller must check it before it reads the
// payload.
func rpcReadToken(b []byte) (t rpcToken, ok bool) {
	if len(b) == 0 {
		return t, true
	}
	c := b[0]
	switch {
	case c < 0x80:
		return rpcToken{size: 1, kind: rpcUint}, true
	case c < 0x90:
		return rpcToken{size: 1, children: 2 * uint64(c&0x0f), kind: rpcMap}, true
	case c < 0xa0:
		return rpcToken{size: 1, children: uint64(c & 0x0f), kind: rpcArray}, true
	case c < 0xc0:
		return rpcToken{size: 1 + uint64(c&0x1f), headerBytes: 1, kind: rpcString}, true
	case c >= 0xe0:
		return rpcToken{size: 1, kind: rpcNegative}, true
	}
	f := rpcFormats[c-0xc0]
	if f.head == 0 {
		return t, false
	}
	if len(b) < int(f.head) {
		return t, true
	}
	t = rpcToken{size: uint64(f.head) + uint64(f.extra), headerBytes: int(f.head), kind: f.kind}
	if f.length == 0 {
		return t, true
	}
	n := rpcReadUint(b[1 : 1+f.length])
	switch f.kind {
	case rpcArray:
		t.children = n
	case rpcMap:
		t.children = 2 * n
	default:
		t.size += n
	}
	return t, true
}

// rpcFormats describes the MessagePack formats 0xc0 to 0xdf. head is the number of bytes before the payload. length is
// how many of those bytes hold a size or count. extra is the size of the fixed part of the payload.
var rpcFormats = [32]struct {
	head, length, extra uint8
	kind                rpcKind
}{
	0x00: {head: 1, kind: rpcNull}, // 0xc1 is never used
	0x02: {head: 1, kind: rpcBool}, 0x03: {head: 1, kind: rpcBool},
	0x04: {head: 2, length: 1, kind: rpcString}, 0x05: {head: 3, length: 2, kind: rpcString}, 0x06: {head: 5, length: 4, kind: rpcString},
	0x07: {head: 2, length: 1, extra: 1}, 0x08: {head: 3, length: 2, extra: 1}, 0x09: {head: 5, length: 4, extra: 1},
	0x0a: {head: 1, extra: 4}, 0x0b: {head: 1, extra: 8},
	0x0c: {head: 1, extra: 1, kind: rpcUint}, 0x0d: {head: 1, extra: 2, kind: rpcUint},
	0x0e: {head: 1, extra: 4, kind: rpcUint}, 0x0f: {head: 1, extra: 8, kind: rpcUint},
	0x10: {head: 1, extra: 1, kind: rpcNegative}, 0x11: {head: 1, extra: 2, kind: rpcNegative},
	0x12: {head: 1, extra: 4, kind: rpcNegative}, 0x13: {head: 1, extra: 8, kind: rpcNegative},
	0x14: {head: 1, extra: 2}, 0x15: {head: 1, extra: 3}, 0x16: {head: 1, extra: 5}, 0x17: {head: 1, extra: 9}, 0x18: {head: 1, extra: 17},
	0x19: {head: 2, length: 1, kind: rpcString}, 0x1a: {head: 3, length: 2, kind: rpcString}, 0x1b: {head: 5, length: 4, kind: rpcString},
	0x1c: {head: 3, length: 2, kind: rpcArray}, 0x1d: {head: 5, length: 4, kind: rpcArray},
	0x1e: {head: 3, length: 2, kind: rpcMap}, 0x1f: {head: 5, length: 4, kind: rpcMap},
}

func rpcReadUint(b []byte) (v uint64) {
	for _, c := range b {
		v = v<<8 | uint64(c)
	}
	return v
}

// rpcCursor reads values from a complete message. After the first value of a wrong type every read returns zero, so
// callers need to check the failed field only once, at the end.
type rpcCursor struct {
	b      []byte
	failed bool
}

func (c *rpcCursor) peekToken() rpcToken {
	t, ok := rpcReadToken(c.b)
	if c.failed || !ok || t.size == 0 || t.size > uint64(len(c.b)) {
		c.failed = true
		return rpcToken{}
	}
	return t
}

func (c *rpcCursor) take(t rpcToken) []byte {
	if c.failed {
		return nil
	}
	payload := c.b[t.headerBytes:t.size:t.size]
	c.b = c.b[t.size:]
	return payload
}

// array reads an array's header and returns the number of its elements.
func (c *rpcCursor) array() int { return c.containerHeader(rpcArray) }

// mapPairs reads a map's header and returns the number of its key-value pairs.
func (c *rpcCursor) mapPairs() int { return c.containerHeader(rpcMap) / 2 }

func (c *rpcCursor) containerHeader(kind rpcKind) int {
	t := c.peekToken()
	if t.kind != kind || t.children > uint64(len(c.b)) {
		c.failed = true
		return 0
	}
	c.take(t)
	return int(t.children)
}

// uint reads a non-negative integer in any of its encodings.
func (c *rpcCursor) uint() uint64 {
	t := c.peekToken()
	if t.kind == rpcUint {
		if t.headerBytes == 0 {
			return uint64(c.take(t)[0])
		}
		return rpcReadUint(c.take(t))
	}
	// Accept a signed encoding of a non-negative value: some libraries write small positive numbers that way.
	if t.kind == rpcNegative && t.headerBytes == 1 && c.b[1] < 0x80 {
		return rpcReadUint(c.take(t))
	}
	c.failed = true
	return 0
}

func (c *rpcCursor) uint32() uint32 {
	v := c.uint()
	if v > math.MaxUint32 {
		c.failed = true
		return 0
	}
	return uint32(v)
}

// bytes reads a bin or str value. It accepts str because old MessagePack libraries have no bin type.
func (c *rpcCursor) bytes() []byte {
	t := c.peekToken()
	if t.kind != rpcString {
		c.failed = true
		return nil
	}
	return c.take(t)
}

// skipNil reports whether the next value is nil, and consumes it if so.
func (c *rpcCursor) skipNil() bool {
	t := c.peekToken()
	if c.failed || t.kind != rpcNull {
		return false
	}
	c.take(t)
	return true
}

// skip consumes one value of any type and returns its encoding.
func (c *rpcCursor) skip() []byte {
	whole, left := c.b, uint64(1)
	for left > 0 && !c.failed {
		t := c.peekToken()
		c.take(t)
		left += t.children - 1
	}
	if c.failed {
		return nil
	}
	return whole[: len(whole)-len(c.b) : len(whole)-len(c.b)]
}
