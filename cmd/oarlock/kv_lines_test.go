package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestExportAndImportPreserveBinaryKeys(t *testing.T) {
	pairs := []kv.Pair{
		{Key: []byte(""), Value: []byte("")},
		{Key: []byte("a\n\"<b>"), Value: []byte("\u2028\ufffd")},
		{Key: []byte("\x00\xff"), Value: []byte("\xc3")},
		{Key: []byte("text"), Value: []byte("\xff\x00")},
	}
	var from, to []string
	for _, p := range pairs {
		from = append(from, string(p.Key))
	}
	c := formatSingleServer(t, config.LogSegments)
	file := filepath.Join(t.TempDir(), "keys.jsonl")
	data := c.DataDir(c.Members[0])
	run := func(words ...string) (string, error) {
		return captureOutput(t, newKV(), append(words, "-c", c.Path())...)
	}
	withServer(t, c, data, func(put func(string, string)) {
		for _, p := range pairs {
			put(string(p.Key), string(p.Value))
		}
		exported, err := run("export")
		require.NoError(t, err)
		require.NoError(t, keyspace.ReadPairs(strings.NewReader(exported), func(_ int, p keyspace.Pair) error {
			to = append(to, string(p.Key))
			require.Contains(t, pairs, p.Pair)
			require.Zero(t, p.TTL)
			return nil
		}))
		require.ElementsMatch(t, from, to)

		// If any line is invalid, nothing is written, not even the valid lines before it.
		wrong := `{"key":"new","value":"1"}` + "\n" + exported + "{\"key\":\"x\"}\n"
		require.NoError(t, os.WriteFile(file, []byte(wrong), 0o600))
		_, err = run("import", file)
		require.ErrorContains(t, err, `line 6: the object needs either "value" or "value_base64"; nothing was written`)
		text, err := run("scan")
		require.NoError(t, err)
		require.Equal(t, "\n\"\\x00\\xff\"\n\"a\\n\\\"<b>\"\ntext\n", text)

		// If two lines have the same key, the later one wins, also when the file is imported again.
		lines := `{"key":"new","value":"1"}` + "\n\n" + exported + `{"key":"new","value":"2"}` + "\n"
		require.NoError(t, os.WriteFile(file, []byte(lines), 0o600))
		for range 2 {
			text, err = run("import", file)
			require.NoError(t, err)
			require.Equal(t, "set 6 keys\n", text)
		}
		text, err = run("scan", "--values", "--limit", "1", "--after", `"a\n\"<b>"`)
		require.NoError(t, err)
		require.Equal(t, "new\t2\n", text)
		text, err = run("scan", "te")
		require.NoError(t, err)
		require.Equal(t, "text\n", text)
	})
}

func TestExportAndImportKeepTheLifetimesThatAreLeft(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	c.createKeyValueShards("users", 3)
	file := filepath.Join(t.TempDir(), "keys.jsonl")
	export := func(set string, want map[string]time.Duration) {
		t.Helper()
		text := c.kvIn(set, "export").succeeds(t)
		require.Equal(t, len(want), strings.Count(text, "\n"), text)
		require.NoError(t, keyspace.ReadPairs(strings.NewReader(text), func(_ int, p keyspace.Pair) error {
			require.Equal(t, "v", string(p.Value))
			require.LessOrEqual(t, p.TTL, want[string(p.Key)])
			require.GreaterOrEqual(t, p.TTL, want[string(p.Key)]/2)
			return nil
		}))
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	}
	lifetimes := map[string]time.Duration{"a": 0, "b": time.Hour, "c": 100 * time.Hour}
	for key, ttl := range lifetimes {
		c.kvIn("", "put", key, "v", "--ttl", ttl.String()).succeeds(t)
	}
	export("", lifetimes)
	c.kvIn("users", "import", file).succeeds(t)
	export("users", lifetimes)
	c.kvIn("", "import", file, "--ttl", "10h").succeeds(t)
	export("", map[string]time.Duration{"a": 10 * time.Hour, "b": time.Hour, "c": 10 * time.Hour})
}
