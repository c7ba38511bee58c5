package wire

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"
	"pgregory.net/rapid"
)

type knownField struct{ K []int }

// afterUnknownField returns a knownField that begins with an unknown field, whose value is wrapped in depth arrays.
func afterUnknownField(depth int, value []byte) []byte {
	return slices.Concat([]byte("\x82\xa1?"), bytes.Repeat([]byte{0x91}, depth), value, []byte("\xa1K\x91\x07"))
}

func TestUnknownFieldOfAnyDepthIsSkipped(t *testing.T) {
	var got knownField
	require.NoError(t, DecodeClientValue(afterUnknownField(8<<20, []byte{1}), &got))
	require.Equal(t, []int{7}, got.K)
}

func TestPruningChangesNoResult(t *testing.T) {
	codes := rapid.SampledFrom([]byte{0, 1, 0x80, 0x81, 0x90, 0x91, 0x92, 0xa1, 0xc0, 0xc1, 0xc4, 0xc7, 0xcc, 0xd4, 0xdc})
	rapid.Check(t, func(t *rapid.T) {
		value := rapid.SliceOfN(codes, 1, 6).Draw(t, "value")
		for depth := valueDepthMax - 4; depth < valueDepthMax+2; depth++ {
			var want, got knownField
			b := afterUnknownField(depth, value)
			if err := DecodeClientValue(b, &got); msgpack.Unmarshal(b, &want) != nil {
				require.ErrorIs(t, err, ErrMalformed)
			} else {
				require.NoError(t, err)
				require.Equal(t, want, got)
			}
		}
	})
}
