package wire

import (
	"encoding/binary"
	"fmt"
	"math"
)

// cursor reads MessagePack values from the front of b. After the first failure every read returns zero, so a decoder
// needs to check for an error only once, at the end. Only reading a string allocates.
type cursor struct {
	b       []byte
	failure string // a constant text that says why reading failed; empty if it has not
}

// fail records the first failure and discards the remaining input.
func (c *cursor) fail(why string) {
	if c.failure == "" {
		c.failure = why
	}
	c.b = nil
}

// finish returns an error if a read has failed or input is left over. The error message uses what as the name of the value.
func (c *cursor) finish(what string) error {
	if c.failure == "" && len(c.b) > 0 {
		c.failure = "unexpected bytes after the end"
	}
	return c.errSoFar(what)
}

// errSoFar is like finish, but allows input to be left over.
func (c *cursor) errSoFar(what string) error {
	if c.failure != "" {
		return fmt.Errorf("%w: %s: %s", ErrMalformed, what, c.failure)
	}
	return nil
}

// take returns the next n bytes, or nil after a failure.
func (c *cursor) take(n int) []byte {
	if n > len(c.b) {
		c.fail("cut short")
		return nil
	}
	head := c.b[:n:n]
	c.b = c.b[n:]
	return head
}

// uint reads an unsigned integer in its shortest form.
func (c *cursor) uint() uint64 {
	if len(c.b) > 0 && c.b[0] < 0x80 {
		v := c.b[0]
		c.b = c.b[1:]
		return uint64(v)
	}
	return c.uintLong()
}

func (c *cursor) uintLong() uint64 {
	tag := c.take(1)
	if tag == nil {
		return 0
	}
	var v, least uint64
	switch tag[0] {
	case 0xcc:
		if p := c.take(1); p != nil {
			v, least = uint64(p[0]), 1<<7
		}
	case 0xcd:
		if p := c.take(2); p != nil {
			v, least = uint64(binary.BigEndian.Uint16(p)), 1<<8
		}
	case 0xce:
		if p := c.take(4); p != nil {
			v, least = uint64(binary.BigEndian.Uint32(p)), 1<<16
		}
	case 0xcf:
		if p := c.take(8); p != nil {
			v, least = binary.BigEndian.Uint64(p), 1<<32
		}
	default:
		c.fail("not an unsigned integer")
		return 0
	}
	if v < least {
		c.fail("integer is not in its shortest form")
		return 0
	}
	return v
}

// uint32 reads an unsigned integer of at most 32 bits.
func (c *cursor) uint32() uint32 {
	v := c.uint()
	if v > math.MaxUint32 {
		c.fail("integer is too large")
		return 0
	}
	return uint32(v)
}

// nonNegativeInt64 reads an unsigned integer that fits into an int64.
func (c *cursor) nonNegativeInt64() int64 {
	v := c.uint()
	if v > math.MaxInt64 {
		c.fail("integer is too large")
		return 0
	}
	return int64(v)
}

// bool reads a boolean.
func (c *cursor) bool() bool {
	tag := c.take(1)
	if tag == nil {
		return false
	}
	if tag[0] != 0xc2 && tag[0] != 0xc3 {
		c.fail("not a boolean")
		return false
	}
	return tag[0] == 0xc3
}

// array reads the header of an array that must have exactly n elements.
func (c *cursor) array(n int) {
	if c.arrayUpTo(n) != n {
		c.fail("array has the wrong length")
	}
}

// arrayUpTo reads the header of an array and returns its length, which must not exceed the given maximum. Each element
// takes at least one byte, so a length above the remaining input is rejected before the caller allocates for it.
func (c *cursor) arrayUpTo(most int) int {
	tag := c.take(1)
	if tag == nil {
		return 0
	}
	var n, least uint64
	switch {
	case tag[0]&0xf0 == 0x90:
		n = uint64(tag[0] & 0x0f)
	case tag[0] == 0xdc:
		if p := c.take(2); p != nil {
			n, least = uint64(binary.BigEndian.Uint16(p)), 1<<4
		}
	case tag[0] == 0xdd:
		if p := c.take(4); p != nil {
			n, least = uint64(binary.BigEndian.Uint32(p)), 1<<16
		}
	default:
		c.fail("not an array")
		return 0
	}
	switch {
	case n < least:
		c.fail("array length is not in its shortest form")
		return 0
	case n > uint64(most):
		c.fail("array is too long")
		return 0
	case n > uint64(len(c.b)):
		c.fail("cut short")
		return 0
	}
	return int(n)
}

// id16 reads a bin value of exactly 16 bytes.
func (c *cursor) id16() (id [16]byte) {
	if head := c.take(2); head != nil && (head[0] != 0xc4 || head[1] != 16) {
		c.fail("not an id of 16 bytes")
		return id
	}
	copy(id[:], c.take(16))
	return id
}

// str reads a string whose length must not exceed the given maximum, and returns a copy.
func (c *cursor) str(most int) string {
	tag := c.take(1)
	if tag == nil {
		return ""
	}
	var n, least int
	switch {
	case tag[0]&0xe0 == 0xa0:
		n = int(tag[0] & 0x1f)
	case tag[0] == 0xd9:
		if p := c.take(1); p != nil {
			n, least = int(p[0]), 1<<5
		}
	case tag[0] == 0xda:
		if p := c.take(2); p != nil {
			n, least = int(binary.BigEndian.Uint16(p)), 1<<8
		}
	default:
		c.fail("value is not a string, or is too long")
		return ""
	}
	if n < least {
		c.fail("string length is not in its shortest form")
		return ""
	}
	if n > most {
		c.fail("string is too long")
		return ""
	}
	return string(c.take(n))
}
