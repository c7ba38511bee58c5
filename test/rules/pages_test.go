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
		if dir := path.Dir(name); (dir == "docs" || dir == "docs/dev") && listed[name] != 1 {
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
		"docs/dev/d.md": "", "docs/dev/e.md": "", "docs/dev/decisions/f.md": "",
	}
	want := []string{"docs/b.md is listed 2 times", "docs/c.md is listed 0 times", "docs/dev/e.md is listed 0 times"}
	if got := pageFaults(all); !slices.Equal(got, want) {
		t.Errorf("want %q, got %q", want, got)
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
