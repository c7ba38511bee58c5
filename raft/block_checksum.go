package raft

import "hash/crc32"

// largeEntryBytes is the average size of a block's entries from which combining checksums costs less than reading the
// entries a second time.
const largeEntryBytes = 4 << 10

// digestBlock returns the checksum of an encoded block, which need not be valid. The chain hash needs the checksum of each
// entry, so for large entries one pass yields both. For small entries, chainAfter is 0.
func digestBlock(meta BlockMeta, encoded []byte) (checksum uint32, chainAfter uint64) {
	rest := encoded[BlockHeaderSize:]
	if int64(len(rest)) < largeEntryBytes*int64(meta.Count) {
		return crc32.Checksum(encoded[7:], castagnoli), 0
	}
	checksum, chainAfter = crc32.Checksum(encoded[7:BlockHeaderSize], castagnoli), meta.Chain
	for range meta.Count {
		body, next, ok := splitEntry(rest)
		if !ok {
			break
		}
		prefix := rest[:len(rest)-len(body)-len(next)]
		ofBody := crc32.Checksum(body, castagnoli)
		checksum = combineChecksums(crc32.Update(checksum, castagnoli, prefix), ofBody, len(body))
		chainAfter = chainWithChecksum(chainAfter, meta.Term, meta.Kind, meta.Time, ofBody, len(body))
		rest = next
	}
	return crc32.Update(checksum, castagnoli, rest), chainAfter
}

// combineChecksums returns the CRC32C of two consecutive byte strings, given that of each. A CRC is the remainder of a
// polynomial, and each byte that follows multiplies that polynomial by x^8.
func combineChecksums(first, second uint32, secondBytes int) uint32 {
	for bit := 0; secondBytes>>bit != 0; bit++ {
		if secondBytes>>bit&1 != 0 {
			first = multiplyRemainders(byteShifts[bit], first)
		}
	}
	return first ^ second
}

// byteShifts[k] is the remainder of x^(8*2^k). An entry's length has 32 bits.
var byteShifts = func() (shifts [32]uint32) {
	shifts[0] = 1 << (31 - 8)
	for k := 1; k < len(shifts); k++ {
		shifts[k] = multiplyRemainders(shifts[k-1], shifts[k-1])
	}
	return shifts
}()

// multiplyRemainders multiplies two polynomials modulo Castagnoli's. As in package crc32, the highest bit is the
// coefficient of x^0. Masks replace branches, which the processor could not predict.
func multiplyRemainders(a, b uint32) (product uint32) {
	for ; a != 0; a <<= 1 {
		product ^= b & -(a >> 31)
		b = b>>1 ^ crc32.Castagnoli&-(b&1)
	}
	return product
}
