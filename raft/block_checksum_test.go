package raft

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// Blocks with large entries get their checksum and their chain hash in one pass. Both must equal the definitions, or
// servers of different releases would reject each other's blocks.
func TestChecksumAndChainHashDoNotDependOnTheSizeOfEntries(t *testing.T) {
	noise := make([]byte, 1<<18)
	_, err := rand.NewChaCha8([32]byte{}).Read(noise)
	require.NoError(t, err)
	sizes := rapid.OneOf(rapid.IntRange(0, 300), rapid.IntRange(largeEntryBytes-8, largeEntryBytes+8), rapid.IntRange(1<<14, 1<<17))
	rapid.Check(t, func(t *rapid.T) {
		var bodies [][]byte
		for i, size := range rapid.SliceOfN(sizes, 1, 6).Draw(t, "sizes") {
			bodies = append(bodies, noise[i:i+size])
		}
		built := sampleBlock(1, bodies...)
		record := built.Bytes()
		require.Equal(t, crc32.Checksum(record[7:], castagnoli), binary.BigEndian.Uint32(record[3:]))
		chain := built.Chain()
		for _, body := range bodies {
			chain = ChainNext(chain, built.Term(), built.Kind(), built.Time(), body)
		}
		require.Equal(t, chain, built.ChainAfter())
		parsed, err := ParseBlock(record)
		require.NoError(t, err)
		require.Equal(t, built, parsed)
	})
}

// A flip in a length prefix changes how the block is divided into entries. The checksum must still cover every byte.
func TestBlockOfLargeEntriesWithAFlippedBitFailsItsChecksum(t *testing.T) {
	body := bytes.Repeat([]byte{0xc4}, largeEntryBytes)
	record := sampleBlock(7, body, body).Bytes()
	for at := BlockHeaderSize; at < len(record); at++ {
		record[at] ^= 1 << (at % 8)
		got, _ := digestBlock(sampleBlock(7, nil, nil).Meta(), record)
		require.Equal(t, crc32.Checksum(record[7:], castagnoli), got, "byte %d", at)
		_, err := ParseBlock(record)
		require.ErrorContains(t, err, "checksum", "byte %d", at)
		record[at] ^= 1 << (at % 8)
	}
}

func TestCombinedChecksumIsThatOfBothParts(t *testing.T) {
	whole := bytes.Repeat([]byte("oarlock"), 1<<19)
	want := crc32.Checksum(whole, castagnoli)
	for size := 0; size < len(whole); size = 2*size + 1 {
		first, second := whole[:len(whole)-size], whole[len(whole)-size:]
		got := combineChecksums(crc32.Checksum(first, castagnoli), crc32.Checksum(second, castagnoli), size)
		require.Equal(t, want, got, "%d bytes", size)
	}
}
