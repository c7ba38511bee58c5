// Package exampletest contains helpers for the tests of the examples.
package exampletest

import (
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
)

// RequirePageShows fails the test unless every Go block of the Markdown page appears verbatim in one of the files.
func RequirePageShows(t *testing.T, page string, files ...string) {
	t.Helper()
	var code strings.Builder
	for _, name := range files {
		content, err := os.ReadFile(name)
		require.NoError(t, err)
		code.WriteString("\n" + string(content))
	}
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	blocks := strings.Split(string(text), "```go\n")[1:]
	require.NotEmpty(t, blocks, "%s has no Go code", page)
	for _, block := range blocks {
		block, _, _ = strings.Cut(block, "```\n")
		if !strings.Contains(code.String(), "\n"+block) {
			t.Errorf("%s shows code that is not in %v:\n%s", page, files, block)
		}
	}
}

// EnterFormattedFolder changes to a new folder with the cluster.toml and the store of one server, as `oarlock init`
// writes them.
func EnterFormattedFolder(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	conf, err := config.Generate(1, dir, FreePorts(t, 1))
	require.NoError(t, err)
	require.NoError(t, conf.Write("cluster.toml"))
	require.NoError(t, conf.Format(1))
}

// FreePorts returns the first of count consecutive free ports. They are below the range that the kernel assigns to
// outgoing connections.
func FreePorts(t *testing.T, count int) int {
search:
	for range 1000 {
		first := 10_000 + rand.IntN(20_000)
		for port := first; port < first+count; port++ {
			l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
			if err != nil {
				continue search
			}
			require.NoError(t, l.Close())
		}
		return first
	}
	t.Fatalf("no %d consecutive ports are free", count)
	return 0
}
