package archive

import (
	"bytes"
	"encoding/binary"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

func TestDamagedLengthDoesNotLoadTheFollowingPieces(t *testing.T) {
	one, err := (&piece{application: strings.Repeat("a", windowBytes)}).encode()
	require.NoError(t, err)
	all := bytes.Repeat(one, 5)
	all[len(one)+8] ^= 0x40
	from := bytes.NewReader(all)
	_, err = readPiece(from)
	require.NoError(t, err)
	_, err = readPiece(from)
	require.ErrorContains(t, err, "impossible length")
	require.Positive(t, from.Len())
}

func blockWithCommandOf(size int) raft.Block {
	meta := raft.BlockMeta{Group: 1, First: 1, Term: 1, Kind: raft.KindCommand, Count: 1}
	return raft.NewBlock(meta, raft.AppendEntry(make([]byte, raft.BlockHeaderSize), make([]byte, size)))
}

// Zeros compress so well that a small object can supply all the bytes that such lengths claim.
func TestLengthsThatAgreeDoNotLoadAnImpossiblePiece(t *testing.T) {
	const huge, large = math.MaxUint32 - 100, 1 << 30
	header := blockWithCommandOf(1).Bytes()[:raft.BlockHeaderSize]
	hugeHeader := binary.BigEndian.AppendUint32(bytes.Clone(header[:len(header)-4]), huge-raft.BlockHeaderSize)
	for name, c := range map[string]struct {
		before  string
		length  uint32
		content []byte
	}{
		"a block of 4 GiB":              {"\x81\xa6blocks\x91\xc6", huge, hugeHeader},
		"a block without a header":      {"\x81\xa6blocks\x91\xc6", large, nil},
		"a block whose header is short": {"\x81\xa6blocks\x91\xc6", large, header},
		"moments":                       {"\x81\xa7moments\xc6", large, nil},
		"a text":                        {"\x81\xa7version\xdb", large, nil},
	} {
		t.Run(name, func(t *testing.T) {
			object := binary.BigEndian.AppendUint32(append([]byte(pieceMagic), pieceVersion), uint32(len(c.before))+4+c.length)
			object = append(object, "crc."+c.before...)
			object = append(binary.BigEndian.AppendUint32(object, c.length), c.content...)
			from := bytes.NewReader(append(object, make([]byte, 2*windowBytes)...))
			_, err := readPiece(from)
			require.ErrorContains(t, err, "impossible length")
			require.Greater(t, from.Len(), windowBytes)
		})
	}
}

func TestPieceMayHoldABlockAboveTheLimitForItsOtherParts(t *testing.T) {
	block := blockWithCommandOf(pieceOtherBytesMax + 1)
	encoded, err := (&piece{owner: owner{group: 1}, blocks: []raft.Block{block}}).encode()
	require.NoError(t, err)
	p, err := readPiece(bytes.NewReader(encoded))
	require.NoError(t, err)
	require.Equal(t, client.LogPosition{Index: 1, Term: 1, Chain: block.ChainAfter()}, p.end)
}
