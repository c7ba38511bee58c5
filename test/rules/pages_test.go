package rules

import (
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const indexPage = "docs/README.md"

// pageFaults returns the pages in docs and docs/dev that the index does not list, or lists more than once.
func pageFaults(all map[string]string) (faults []string) {
	listed := map[string]int{indexPage: 1}
	for _, m := range linkPattern.FindAllStringSubmatch(all[indexPage], -1) {
		listed[path.Join("docs", m[1])]++
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if dir := path.Dir(name); (dir == "docs" || path.Dir(dir) == "docs") && listed[name] != 1 {
			faults = append(faults, fmt.Sprintf("%s is listed %d times", name, listed[name]))
		}
	}
	return faults
}

func TestIndexListsEachPageOnce(t *testing.T) {
	report(t, "the index in "+indexPage, pageFaults(documents(t)))
}

func TestDocsCheckFindsMissingAndRepeatedPages(t *testing.T) {
	all := map[string]string{
		indexPage:   "[a](a.md) [b](b.md) [b](b.md) [d](dev/d.md)",
		"docs/a.md": "", "docs/b.md": "", "docs/c.md": "",
		"docs/dev/d.md": "", "docs/dev/e.md": "", "docs/dev/topic/f.md": "",
	}
	want := []string{"docs/b.md is listed 2 times", "docs/c.md is listed 0 times", "docs/dev/e.md is listed 0 times"}
	if got := pageFaults(all); !slices.Equal(got, want) {
		t.Errorf("want %q, got %q", want, got)
	}
}

// recoveryPage has every procedure that gets data back. Its first table sends the reader to one of them.
const recoveryPage = "docs/failures/get-data-back.md"

const (
	guideWordsMax  = 3000
	oldReleasesMax = 10 // in all guides together
)

var (
	// releasePages have the differences between releases as a topic.
	releasePages = []string{
		"docs/operate/upgrades.md", "docs/spec/formats.md", "docs/spec/client-protocol.md",
	}
	dottedNumber = regexp.MustCompile(`\d+(?:\.\d+)+(?:-dev)?`)
	release      = regexp.MustCompile(`^0\.[1-9]\d*\.0$`)
)

// inManual reports whether a page is written for users.
func inManual(name string) bool {
	top, _, _ := strings.Cut(name, "/")
	return slices.Contains([]string{"docs", "bindings", "examples"}, top) && !strings.HasPrefix(name, "docs/dev/")
}

// isReference reports whether a page is looked up, not read. Such a page may have any length.
func isReference(name string) bool {
	return strings.HasPrefix(name, "docs/reference/") || strings.HasPrefix(name, "docs/spec/")
}

// guideFaults returns the guides that are too long. If the guides name releases too often, it also returns each mention.
func guideFaults(all map[string]string) (faults []string) {
	var mentions []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !inManual(name) {
			continue
		}
		words := len(strings.Fields(all[name]))
		isLookedUp := isReference(name) || name == troubleshootingPage || name == recoveryPage
		if words > guideWordsMax && !isLookedUp {
			faults = append(faults, fmt.Sprintf("%s has %d words; split it by reader", name, words))
		}
		for _, number := range dottedNumber.FindAllString(all[name], -1) {
			if release.MatchString(number) && !slices.Contains(releasePages, name) {
				mentions = append(mentions, fmt.Sprintf("%s names %s; move that to docs/operate/upgrades.md", name, number))
			}
		}
	}
	if len(mentions) > oldReleasesMax {
		faults = append(faults, mentions...)
	}
	return faults
}

func TestGuidesAreShortAndRarelyNameOldReleases(t *testing.T) {
	report(t, "guides", guideFaults(documents(t)))
}

func TestGuideRuleFindsLongPagesAndOldReleases(t *testing.T) {
	long := strings.Repeat("0.3.0 ", guideWordsMax+1)
	all := map[string]string{
		"docs/a.md":            strings.Repeat("word ", guideWordsMax),
		"docs/b.md":            strings.Repeat("Since 0.2.0. ", oldReleasesMax) + "10.0.1.0 0.5.0-dev 0.4 ms",
		"docs/spec/formats.md": long,
		"docs/dev/c.md":        long,
	}
	if got := guideFaults(all); len(got) != 0 {
		t.Errorf("pages at the limits were refused: %q", got)
	}
	all["bindings/c/README.md"] = all["docs/a.md"] + "word"
	all["examples/d/README.md"] = "0.4.0"
	if got := guideFaults(all); len(got) != 1+oldReleasesMax+1 {
		t.Errorf("want one long page and every mention, got %q", got)
	}
}

var olderStart = regexp.MustCompile(`oarlock\s+(?:init|join)\b`)

// olderStarts returns the guides that format a data directory with a command, instead of starting from a list.
func olderStarts(all map[string]string) (faults []string) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !inManual(name) || isReference(name) || name == "docs/operate/kubernetes.md" {
			continue
		}
		if command := olderStart.FindString(all[name]); command != "" {
			faults = append(faults, fmt.Sprintf("%s uses %q; move that to docs/reference/starting.md", name, command))
		}
	}
	return faults
}

func TestGuidesStartServersFromAList(t *testing.T) {
	report(t, "guides", olderStarts(documents(t)))
}

func TestStartRuleFindsInitAndJoinOnlyInGuides(t *testing.T) {
	all := map[string]string{
		"docs/go/a.md": "`oarlock init`", "examples/b/README.md": "`oarlock\njoin`", "docs/go/c.md": "oarlock joins",
		"docs/reference/d.md": "oarlock init", "docs/dev/e.md": "oarlock init",
	}
	if got := olderStarts(all); len(got) != 2 {
		t.Errorf("want a and b, got %q", got)
	}
}

var (
	makeCommand = regexp.MustCompile("(?m)(?:^    |^|`|&& )(?:sudo )?make ([a-z][a-z0-9-]*)")
	goCommand   = regexp.MustCompile("(?m)(?:^    |^|`|&& )go (?:test|run|doc|build|vet) (.*)")
	goPath      = regexp.MustCompile(`(?:^| )\./([a-z][a-z/]*)`)
	codeBlock   = regexp.MustCompile("(?ms)^```(?:sh)?\n(.*?)^```|^    .*?$|`[^`\n]+`")
)

// commandFaults returns the commands of a page whose target or folder does not exist.
func commandFaults(name, page, makefile string, exists func(string) bool) (faults []string, commands int) {
	for _, code := range codeBlock.FindAllString(page, -1) {
		code = strings.TrimPrefix(strings.TrimPrefix(code, "```sh\n"), "```\n")
		for _, m := range makeCommand.FindAllStringSubmatch(code, -1) {
			commands++
			if !strings.Contains("\n"+makefile, "\n"+m[1]+":") {
				faults = append(faults, name+": make "+m[1]+": no such target")
			}
		}
		for _, m := range goCommand.FindAllStringSubmatch(code, -1) {
			for _, folder := range goPath.FindAllStringSubmatch(m[1], -1) {
				commands++
				if !exists(strings.TrimSuffix(folder[1], "/")) {
					faults = append(faults, name+": "+m[0]+": no such folder")
				}
			}
		}
	}
	return faults, commands
}

func TestDocumentedCommandsUseExistingTargetsAndFolders(t *testing.T) {
	makefile, err := os.ReadFile(filepath.Join(moduleRoot(t), "Makefile"))
	if err != nil {
		t.Fatal(err)
	}
	all := documents(t)
	var wrong []string
	total := 0
	for _, name := range slices.Sorted(maps.Keys(all)) {
		faults, commands := commandFaults(name, all[name], string(makefile), existsInModule(t))
		wrong, total = append(wrong, faults...), total+commands
	}
	if total < 40 {
		t.Errorf("only %d commands were found: the pattern is broken", total)
	}
	report(t, "commands on pages", wrong)
}

func TestCommandRuleFindsMissingTargetsAndFolders(t *testing.T) {
	page := "make nothing of it\n`make lib`, `make old`\n\n    make gone\n\n```sh\ngo test ./raft ./away\nmake lib && sudo make lost\n```\n"
	faults, commands := commandFaults("a.md", page, "lib: x\n", func(name string) bool { return name == "raft" })
	if len(faults) != 4 || commands != 7 {
		t.Errorf("want old, gone, away and lost of 7 commands, got %d: %q", commands, faults)
	}
}
