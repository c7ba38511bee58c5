package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	mark       = "# copied by oarlock join\n" // It is spelled out, because users' files have it.
	markedLine = mark + "join_timeout = \"7s\"\n"
)

// withTiming returns a valid file whose table [timing] has the given lines, from line 2 on.
func withTiming(lines ...string) []byte {
	const rest = "[cluster]\nid = \"0123456789abcdef0123456789abcdef\"\n[[member]]\nid = 1\naddress = \"127.0.0.1:1\"\ndata = \"1\"\n"
	return []byte("[timing]\n" + strings.Join(lines, "") + rest)
}

func TestOwnLineWinsOverTheLineThatJoinHasMarked(t *testing.T) {
	const own = "join_timeout = \"9s\"\n"
	for name, content := range map[string][]byte{
		"before":             withTiming(own, markedLine),
		"after":              withTiming(markedLine, own),
		"quoted":             withTiming(markedLine, "  'join_timeout'='9s' # mine\n"),
		"outside the table":  append([]byte("\"timing.join_timeout\" = \"9s\"\n"), withTiming(markedLine)...),
		"Windows' line ends": []byte("\ufeff" + strings.ReplaceAll(string(withTiming(markedLine, own)), "\n", "\r\n")),
	} {
		before := string(content)
		c, err := Parse("c.toml", content)
		require.NoError(t, err, name)
		require.Equal(t, 9*time.Second, c.Timing.JoinTimeout, name)
		require.Equal(t, before, string(content), "Parse must not change its argument")
	}
}

func TestMarkExcusesNoOtherDuplicate(t *testing.T) {
	const own = "join_timeout = \"9s\"\n"
	for want, content := range map[string][]byte{
		"c.toml:3: .*already":  withTiming(own, own),
		"c.toml:5: .*already":  withTiming(own, markedLine, own),
		":5: .*join_timeout":   withTiming(markedLine, markedLine),
		":4: .*close_timeout":  withTiming("# not copied by oarlock join\n", "close_timeout = \"1s\"\n", "close_timeout = \"2s\"\n"),
		":5: .*already":        withTiming(mark, "\n", own, own),
		":4: .*already":        withTiming("close_timeout = \"1s\" "+mark, own, own),
		":5: .*table timing":   withTiming(markedLine, "\n[timing]\n", own),
		":9: .*data":           append(withTiming(), mark+"data = \"2\"\n"...),
		":4: timing.join_time": withTiming(markedLine, "join_timeout = \"soon\"\n"),
		"c.toml:5: .*expected": withTiming(markedLine, own, "close_timeout\n"),
	} {
		_, err := Parse("c.toml", content)
		require.Error(t, err, "%s", content)
		require.Regexp(t, want, err.Error())
	}
}

func TestMarkStaysUntilTheValueIsTheUsersOwn(t *testing.T) {
	encoded := func(c *Config) string {
		var text strings.Builder
		require.NoError(t, c.Encode(&text))
		return text.String()
	}
	path := filepath.Join(t.TempDir(), "c.toml")
	joined, err := Parse("", withTiming(markedLine))
	require.NoError(t, err)
	require.NoError(t, joined.Write(path))

	c, err := Load(path)
	require.NoError(t, err)
	require.Equal(t, 7*time.Second, c.Timing.JoinTimeout)
	require.Contains(t, encoded(c), "\n"+markedLine)
	require.Equal(t, 1, strings.Count(encoded(c), "# copied"))
	c.Timing.JoinTimeout++
	require.NotContains(t, encoded(c), "# copied")

	require.NoError(t, os.WriteFile(path, withTiming(markedLine, "join_timeout = \"7s\"\n"), 0o600))
	c, err = Load(path)
	require.NoError(t, err)
	require.NoError(t, c.AddMember(Member{ID: 2, Address: "127.0.0.1:2", Data: "2"}))
	require.Contains(t, encoded(c), "\njoin_timeout = \"7s\"\n")
	require.NotContains(t, encoded(c), mark)
}
