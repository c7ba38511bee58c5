package rules

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The project is not published, so its import path is not a web address, and no registry has a package or an image of it.
var unpublishedAddress = regexp.MustCompile(`(?i)` + strings.Join([]string{
	`(://|www\.|git@)([a-z.]+/)?github\.com[/:]oarlock`,
	`github\.com/oarlock/oarlock/(blob|tree|issues|pulls|releases|security|wiki)\b`,
	`\b(pkg\.go\.dev|githubusercontent\.com|ghcr\.io|quay\.io|docker\.(io|com)|pypi\.org|crates\.io|npmjs\.com)/\S*oarlock`,
	`(://|www\.|@)([a-z]+\.)?oarlock\.(com|dev|io|org|net|github\.io|readthedocs\.io)\b`,
	`\b(pip[3x]? install|uv add|cargo add|npm install|apt install|brew install|(docker|podman) pull) +(-\S+ +)*["']?oarlock\b`,
	`oarlock\S*@(latest|v\d)`,
	`security advisor`,
}, "|"))

// goFetch matches a command that works only after the manual's setup for a git URL.
var goFetch = regexp.MustCompile(`\bgo (get|install|run) +(-\S+ +)*github\.com/oarlock`)

// addressFaults returns the lines of a file that send a reader to an address that does not exist.
func addressFaults(name, content string) (faults []string) {
	explained := strings.Contains(content, "#from-a-git-url") || strings.Contains(content, "## From a git URL")
	for i, line := range strings.Split(content, "\n") {
		// The patterns are slow, and few lines can match.
		if !strings.Contains(line, "oarlock") && !strings.Contains(line, "dvisor") {
			continue
		}
		line, _, _ = strings.Cut(line, ".insteadOf ") // git replaces the address that follows.
		if unpublishedAddress.MatchString(line) || !explained && goFetch.MatchString(line) {
			faults = append(faults, fmt.Sprintf("%s:%d: %s", name, i+1, strings.TrimSpace(line)))
		}
	}
	return faults
}

func TestNoFileNamesAnAddressThatDoesNotExist(t *testing.T) {
	var faults []string
	check := func(name, full string) {
		// Tests make up addresses and versions.
		if strings.HasSuffix(name, "_test.go") {
			return
		}
		content, err := os.ReadFile(full)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Contains(content, []byte{0}) {
			faults = append(faults, addressFaults(name, string(content))...)
		}
	}
	walk(t, check)
	walkModule(t, filepath.Join(moduleRoot(t), "hashicorp"), func(name, full string) { check("hashicorp/"+name, full) })
	report(t, "the project is not published; link to docs/start/install.md", faults)
}

func TestAddressRuleTellsAddressesFromImportPaths(t *testing.T) {
	for line, faults := range map[string]int{
		"Documentation=https://github.com/oarlock/oarlock":                      1,
		"see github.com/oarlock/oarlock/issues":                                 1,
		"git clone git@github.com:oarlock/oarlock":                              1,
		"pkg.go.dev/github.com/oarlock/oarlock":                                 1,
		"image: ghcr.io/oarlock/oarlock":                                        1,
		"https://docs.oarlock.dev":                                              1,
		"pip install -U oarlock":                                                1,
		"[setup](#from-a-git-url) go get github.com/oarlock/oarlock@latest":     1,
		"go get github.com/oarlock/oarlock@main":                                1,
		"use the security advisories":                                           1,
		"[setup](#from-a-git-url) go get github.com/oarlock/oarlock@main":       0,
		`git config url."$URL".insteadOf https://github.com/oarlock/oarlock`:    0,
		`import "github.com/oarlock/oarlock/client"`:                            0,
		"pip install ./bindings/python # oarlock":                               0,
		"oarlock differs from https://pkg.go.dev/github.com/hashicorp/raft#FSM": 0,
	} {
		if got := addressFaults("a.md", line); len(got) != faults {
			t.Errorf("%s: want %d faults, got %q", line, faults, got)
		}
	}
}
