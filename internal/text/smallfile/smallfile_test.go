package smallfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestReadRefusesExactlyTheFilesAboveItsLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, []byte("12345"), 0o600))
	content, err := Read(path, 5)
	require.NoError(t, err)
	require.Equal(t, "12345", string(content))
	_, err = Read(path, 4)
	require.ErrorIs(t, err, ErrTooLarge)
	require.ErrorContains(t, err, path)
}

func TestFirstLineIsAShortPrefixOfWholeCharacters(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringOf(rapid.RuneFrom([]rune("abcdé€😀\n\r"))).Draw(t, "text")
		limit := rapid.IntRange(0, 20).Draw(t, "limit")
		kept, cut := strings.CutSuffix(FirstLine(text, limit), "...")
		require.True(t, strings.HasPrefix(text, kept) && utf8.ValidString(kept) && len(kept) <= limit, kept)
		require.False(t, strings.ContainsAny(kept, "\r\n"))
		require.Equal(t, kept != text, cut)
		if next, size := utf8.DecodeRuneInString(text[len(kept):]); cut && next != '\n' && next != '\r' {
			require.Greater(t, len(kept)+size, limit, "the next character would have fitted")
		}
	})
}
