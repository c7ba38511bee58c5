package wire

import (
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
	switch c.tag() {
	case 0xcc:
		return c.number(1, 1<<7)
	case 0xcd:
		return c.number(2, 1<<8)
	case 0xce:
		return c.number(4, 1<<16)
	case 0xcf:
		return c.number(8, 1<<32)
	}
	c.fail("not an unsigned integer")
	return 0
}

// tag reads the first byte of a value. After a failure it returns 0.
func (c *cursor) tag() byte {
	if p := c.take(1); p != nil {
		return p[0]
	}
	return 0
}

// number reads the integer or length of size bytes that follows a tag. A value below least has a shorter form.
func (c *cursor) number(size int, least uint64) (v uint64) {
	for _, b := range c.take(size) {
		v = v<<8 | uint64(b)
	}
	if v < least {
		c.fail("an integer or a length is not in its shortest form")
		return 0
	}
	return v
}

// uintUpTo reads an unsigned integer that must not exceed the given maximum.
func (c *cursor) uintUpTo(most uint64) uint64 {
	v := c.uint()
	if v > most {
		c.fail("integer is too large")
		return 0
	}
	return v
}

// byte reads an unsigned integer of at most 8 bits.
func (c *cursor) byte() byte { return byte(c.uintUpTo(math.MaxUint8)) }

// uint32 reads an unsigned integer of at most 32 bits.
func (c *cursor) uint32() uint32 { return uint32(c.uintUpTo(math.MaxUint32)) }

// nonNegativeInt64 reads an unsigned integer that fits into an int64.
func (c *cursor) nonNegativeInt64() int64 { return int64(c.uintUpTo(math.MaxInt64)) }

// bool reads a boolean.
func (c *cursor) bool() bool {
	tag := c.tag()
	if tag != 0xc2 && tag != 0xc3 {
		c.fail("not a boolean")
	}
	return tag == 0xc3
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
	var n uint64
	switch tag := c.tag(); {
	case tag&0xf0 == 0x90:
		n = uint64(tag & 0x0f)
	case tag == 0xdc:
		n = c.number(2, 1<<4)
	case tag == 0xdd:
		n = c.number(4, 1<<16)
	default:
		c.fail("not an array")
	}
	switch {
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
	var n int
	switch tag := c.tag(); {
	case tag&0xe0 == 0xa0:
		n = int(tag & 0x1f)
	case tag == 0xd9:
		n = int(c.number(1, 1<<5))
	case tag == 0xda:
		n = int(c.number(2, 1<<8))
	default:
		c.fail("value is not a string, or is too long")
	}
	if n > most {
		c.fail("string is too long")
		return ""
	}
	return string(c.take(n))
}
