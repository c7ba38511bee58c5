package main

import (
	"fmt"
	"maps"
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

const (
	// threeServersLink marks a text whose examples need the cluster that the section threeServers starts.
	threeServersLink = "[three local servers]("
	threeServers     = "operate/running#Practise on one machine"
)

// pageCases lists the parts of the manual that run in one shell. A part is a section, or the rest of a page: all that no case
// names as a section. So every block of these pages runs.
var pageCases = map[string][]string{
	"running":       {"operate/running"},
	"with TLS":      {"operate/secrets", "operate/members", "operate/backup", "failures/get-data-back"},
	"archive":       {"operate/backup#Start an archive", "failures/get-data-back#Restore from an archive"},
	"witness":       {"operate/members#With a witness", "operate/members#Failures with a witness"},
	"lost disk":     {"failures/get-data-back#Replace the lost disk"},
	"lost majority": {"failures/get-data-back#Recover from a lost majority"},
	"monitoring":    {"operate/monitoring"},
	"starting":      {"reference/starting"},
	"scripting":     {"reference/scripting"},
}

// readPart returns a part of pageCases. A section ends at the next heading of any level.
func readPart(t *testing.T, part string, firstPort int) string {
	name, heading, isSection := strings.Cut(part, "#")
	page := readPage(t, name, firstPort)
	if isSection {
		_, rest, found := strings.Cut(page, "## "+heading+"\n")
		require.True(t, found, "the manual has no section %s", part)
		section, _, _ := strings.Cut(rest, "\n##")
		require.Regexp(t, shellBlock, section, "%s has no commands", part)
		return section
	}
	for _, other := range append(slices.Concat(slices.Collect(maps.Values(pageCases))...), threeServers) {
		if strings.HasPrefix(other, name+"#") {
			page = strings.Replace(page, readPart(t, other, firstPort), "", 1)
		}
	}
	return page
}

// Each case runs in an empty directory, so a page cannot depend on the commands of another. One case follows several pages, as
// an operator does whose cluster has TLS.
func TestCommandsOfTheOperatorPagesPrintWhatThePagesShow(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	port := testPorts(t, 12)
	for _, name := range slices.Sorted(maps.Keys(pageCases)) {
		t.Run(name, func(t *testing.T) {
			var pages strings.Builder
			for _, part := range pageCases[name] {
				pages.WriteString(readPart(t, part, port))
			}
			blocks := shellBlock.FindAllStringSubmatch(pages.String(), -1)
			// `make test-systemd` runs the block that needs systemd.
			blocks = slices.DeleteFunc(blocks, func(b []string) bool { return strings.Contains(b[1], "systemctl") })
			require.NotEmpty(t, blocks)
			if strings.Contains(pages.String(), threeServersLink) {
				start := shellBlock.FindAllStringSubmatch(readPart(t, threeServers, port), -1)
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
