package machinetest

import (
	"bytes"
	"math/rand/v2"
)

// Damage corrupts b as a faulty client might, and returns the result with a description of the change.
func Damage(r *rand.Rand, b []byte) ([]byte, string) {
	b = bytes.Clone(b)
	kind := r.IntN(4)
	if len(b) == 0 {
		kind = 3
	}
	switch kind {
	case 0:
		return b[:r.IntN(len(b))], "cut"
	case 1:
		b[r.IntN(len(b))] ^= 1 << r.IntN(8)
		return b, "with a flipped bit"
	case 2:
		return append(b, byte(r.Uint32())), "with an extra byte"
	}
	return RandomBytes(r, 12), "random bytes"
}

// RandomBytes returns random bytes, with a random length in the range [0, below).
func RandomBytes(r *rand.Rand, below int) []byte {
	b := make([]byte, r.IntN(below))
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	return b
}
