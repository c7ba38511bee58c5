package archive

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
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
