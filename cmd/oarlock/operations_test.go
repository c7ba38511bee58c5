package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

var shellBlock = regexp.MustCompile("(?ms)^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?")

// longerTimeouts gives the servers of a cluster.toml that init has just written longer election timeouts.
const longerTimeouts = `sed -e 's/^# election_timeout_min.*/election_timeout_min = "1s"/' -e 's/^# election_timeout_max.*/election_timeout_max = "1500ms"/' \
	cluster.toml >patient.toml && mv patient.toml cluster.toml
grep -q '^election_timeout_max' cluster.toml
`

// longerTimeoutFlags does the same for servers that start from a list.
const longerTimeoutFlags = " --set timing.election_timeout_min=1s --set timing.election_timeout_max=1500ms"

// threeServersLink marks a page whose examples need the cluster that the first three blocks of running.md start.
const threeServersLink = "[three local servers]("

// Each case runs in an empty directory, so a page cannot depend on the commands of another. One case follows several pages, as
// an operator does whose cluster has TLS.
func TestCommandsOfTheOperatorPagesPrintWhatThePagesShow(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	port := testPorts(t, 12)
	for _, names := range []string{
		"operate/running", "operate/archive", "operate/two-sites",
		"operate/tls operate/members operate/backup",
		"failures/lost-disk", "failures/lost-majority", "reference/starting", "reference/scripting", "reference/logging",
	} {
		t.Run(names, func(t *testing.T) {
			var pages strings.Builder
			for name := range strings.FieldsSeq(names) {
				pages.WriteString(readPage(t, name, port))
			}
			blocks := shellBlock.FindAllStringSubmatch(pages.String(), -1)
			// `make test-systemd` runs the block that needs systemd.
			blocks = slices.DeleteFunc(blocks, func(b []string) bool { return strings.Contains(b[1], "systemctl") })
			require.NotEmpty(t, blocks)
			if strings.Contains(pages.String(), threeServersLink) {
				start := shellBlock.FindAllStringSubmatch(readPage(t, "operate/running", port), 3)
				// The procedures fit any application, so they write no data themselves.
				write := [][]string{{"", "oarlock kv put earlier survived\noarlock member wait\n", ""}}
				read := [][]string{{"", "oarlock kv get earlier\n", "survived"}}
				blocks = slices.Concat(start, write, blocks, read)
			}
			runBlocks(t, blocks)
		})
	}
}

// readPage returns a page of the manual, with its ports replaced by the twelve ports that begin at firstPort.
func readPage(t *testing.T, name string, firstPort int) string {
	page, err := os.ReadFile(filepath.Join("..", "..", "docs", name+".md"))
	require.NoError(t, err)
	var pairs []string
	for i := range 12 {
		pairs = append(pairs, strconv.Itoa(4501+i), strconv.Itoa(firstPort+i))
	}
	return strings.NewReplacer(pairs...).Replace(string(page))
}

// runBlocks runs the matches of shellBlock in one shell. The output of each block must contain the lines that the page
// shows, in the same order. "…" matches any text.
func runBlocks(t *testing.T, blocks [][]string) {
	shell, err := exec.LookPath("sh")
	if err != nil {
		t.Skipf("the pages need a shell: %v", err)
	}
	dir := t.TempDir()
	script := "cd '" + dir + "'\ntrap 'jobs -p >jobs; kill -9 $(cat jobs) 2>/dev/null || true; wait' EXIT\ntrap 'exit 1' TERM\nset -eu\n"
	for i, b := range blocks {
		script += fmt.Sprintf("echo '=== %d'\n%s", i, strings.ReplaceAll(b[1], " --members $members", " --members $members"+longerTimeoutFlags))
		if strings.HasPrefix(b[1], "oarlock init cluster.toml") { // The test machine may be small and busy.
			script += longerTimeouts
		}
	}
	script += "echo '=== end'\n"
	path := filepath.Join(dir, "page.sh")
	require.NoError(t, os.WriteFile(path, []byte(script), 0o600))
	e := runToEnd(t, []string{"PATH=" + filepath.Dir(binary) + ":" + os.Getenv("PATH")}, shell, path)
	require.Contains(t, e.stdout, "=== end\n", "%s%s", e.stdout, e.stderr)
	for i, b := range blocks {
		_, printed, found := strings.Cut(e.stdout, fmt.Sprintf("=== %d\n", i))
		require.True(t, found)
		printed, _, _ = strings.Cut(printed, "=== ")
		for line := range strings.Lines(b[2]) {
			// The other ports have five digits, so that columns are wider than the page's.
			pattern := strings.ReplaceAll(strings.Join(strings.Fields(regexp.QuoteMeta(line)), " +"), "…", ".*")
			at := regexp.MustCompile("(?m)^ *" + pattern + " *$").FindStringIndex(printed)
			require.NotNil(t, at, "block %d does not print %q but\n%s%s", i, line, printed, e.stderr)
			printed = printed[at[1]:]
		}
	}
}
