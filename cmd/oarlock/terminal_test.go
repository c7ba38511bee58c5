package main

import (
	"cmp"
	"encoding/json"
	"io"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// escapeInPieces writes text through an escapingWriter, in writes of random sizes.
func escapeInPieces(t *rapid.T, text string) string {
	var out strings.Builder
	w := &escapingWriter{to: func() io.Writer { return &out }}
	for text != "" {
		size := rapid.IntRange(1, len(text)).Draw(t, "size")
		n, err := w.Write([]byte(text[:size]))
		require.NoError(t, err)
		require.Equal(t, size, n)
		text = text[size:]
	}
	return out.String()
}

// terminalCommands are texts that a terminal would execute, or that change the order in which it shows characters.
var terminalCommands = []string{"\x1b[2J", "\x1b]0;title\a", "\r", "\b", "\x00", "\x7f", "\u009b", "\x9b", "\u202e", "\u2066", "\u2028"}

func TestEscapedOutputIsHarmlessAndLosesNothing(t *testing.T) {
	escape := regexp.MustCompile(`\\x[0-9a-f]{2}|\\u[0-9a-f]{4}`)
	piece := rapid.OneOf(rapid.SampledFrom(terminalCommands), rapid.String(),
		rapid.Map(rapid.SliceOf(rapid.Byte()), func(b []byte) string { return string(b) }))
	rapid.Check(t, func(t *rapid.T) {
		text := strings.ReplaceAll(strings.Join(rapid.SliceOf(piece).Draw(t, "pieces"), ""), `\`, "") + "\n"
		shown := escapeInPieces(t, text)
		require.True(t, utf8.ValidString(shown), "%q", shown)
		require.False(t, strings.ContainsFunc(shown, func(r rune) bool {
			return unicode.IsControl(r) && r != '\n' && r != '\t' || strings.ContainsRune("\u202e\u2066\u2028", r)
		}), "%q", shown)
		require.Equal(t, text, escape.ReplaceAllStringFunc(shown, func(e string) string {
			original, err := strconv.Unquote(`"` + e + `"`)
			require.NoError(t, err)
			return original
		}))
	})
}

func TestEscapingChangesNeitherPrintableTextNorTheMeaningOfJSON(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		plain := rapid.StringOf(rapid.RuneFrom([]rune("\\\" \t\n\ufffd"), unicode.Letter, unicode.Symbol)).Draw(t, "plain")
		require.Equal(t, plain, escapeInPieces(t, plain))
		value := plain + strings.ToValidUTF8(rapid.SampledFrom(terminalCommands).Draw(t, "command"), "")
		encoded, err := json.Marshal(value)
		require.NoError(t, err)
		var decoded string
		require.NoError(t, json.Unmarshal([]byte(escapeInPieces(t, string(encoded))), &decoded))
		require.Equal(t, value, decoded)
	})
}

func TestOnlyMentionsOfCurrentShardsAreRenamed(t *testing.T) {
	ids := strings.NewReplacer("CAT", "1099511627776", "ID", "1099511627777", "OLD", "1099511627778")
	names := shardNames{ids.Replace("CAT"): catalogName, ids.Replace("ID"): "users/0"}
	for text, want := range map[string]string{
		"move group ID: group CAT has no leader":  "move shard users/0: the catalog has no leader",
		"group ID (users/0): replicas differ":     "shard users/0: replicas differ",
		"groups [1 CAT ID OLD] and 3 more":        "groups [1 catalog users/0 OLD] and 3 more",
		"group ID is a shard; pass --group ID":    "users/0 is a shard; pass --group ID",
		"shard users/0 is group ID":               "",
		`shard 0 of "users" is now group ID`:      "shard users/0 is now group ID",
		"group CAT is the catalog":                "",
		"group 1, group OLD, group ID0, entry ID": "",
		`key "a \" group ID" in group-ID.backup`:  "",
		"the archive of group ID of cluster 7":    "",
	} {
		require.Equal(t, ids.Replace(cmp.Or(want, text)), names.rewrite(ids.Replace(text)))
	}
}
