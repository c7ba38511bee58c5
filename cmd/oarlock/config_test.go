package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// writeEditedConfig creates a cluster's configuration file and replaces one string in it.
func writeEditedConfig(t *testing.T, old, with string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "cluster.toml")
	oarlock(t, "init", path, "--port", "4501").succeeds(t)
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, 1, strings.Count(string(content), old), "%q in\n%s", old, content)
	require.NoError(t, os.WriteFile(path, []byte(strings.Replace(string(content), old, with, 1)), 0o600))
	return path
}

func TestInvalidConfigErrorNamesTheLineAndTheFix(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		old, with string
		words     []string
	}{
		"two members of one id":  {"id = 2", "id = 1", []string{"member 1 is already defined on line", "give each server a unique id"}},
		"an address twice":       {`"127.0.0.1:4502"`, `"127.0.0.1:4501"`, []string{`"127.0.0.1:4501" is already used by member.1.address`}},
		"no port":                {`"127.0.0.1:4502"`, `"localhost"`, []string{`"localhost" is not an address: missing port`, `write host:port, like "10.0.0.7:7101"`}},
		"a port that is none":    {`"127.0.0.1:4502"`, `"127.0.0.1:http"`, []string{`port "http" is not a number from 1 to 65535`}},
		"nowhere to be reached":  {`"127.0.0.1:4502"`, `"0.0.0.0:4502"`, []string{`other servers cannot reach "0.0.0.0:4502"`, "move this value to listen"}},
		"heartbeat too slow":     {`# heartbeat_interval = "60ms"`, `heartbeat_interval = "700ms"`, []string{"timing.heartbeat_interval (700ms, line 12)", "timing.election_timeout_min (300ms, the default)"}},
		"elections all at once":  {`# election_timeout_max = "600ms"`, `election_timeout_max = "300ms"`, []string{"timing.election_timeout_max (300ms, line 11) must be longer than timing.election_timeout_min"}},
		"an unknown key":         {`# heartbeat_interval = "60ms"`, `heartbeat_intervall = "60ms"`, []string{"unknown key", `did you mean "timing.heartbeat_interval"?`}},
		"a command over a block": {`# command_bytes_max = "2 MiB"`, `command_bytes_max = "8 MiB"`, []string{"sizes.command_bytes_max (8 MiB, line", "sizes.block_bytes_max (4 MiB, the default)", "raise the second value or lower the first"}},
		"a log that is none":     {`kind = "segments"`, `kind = "segmnts"`, []string{`unknown kind "segmnts"; did you mean "segments"?`}},
		"no cluster":             {`id = "`, `# id = "`, []string{"cluster.id: is missing; `oarlock init` writes a file with a new id"}},
		"half of TLS":            {`# key = ""`, `key = "k.pem"`, []string{"tls.certificate: is missing", "tls.authorities: is missing", "set certificate, key and authorities"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := writeEditedConfig(t, c.old, c.with)
			words := append(c.words, path+":")
			oarlock(t, "node", path, "1").fails(t, exitServerConfig, words...)
			for _, command := range [][]string{{"init", path}, {"status", path}, {"kv", "-c", path, "get", "k"}} {
				oarlock(t, command...).fails(t, exitUsage, words...)
			}
			require.NoDirExists(t, filepath.Join(filepath.Dir(path), "data", "1", "snapshots"), "nothing was started")
		})
	}
}
