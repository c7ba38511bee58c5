package rules

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const designFolder = "docs/dev/design/"

var (
	designCitation = regexp.MustCompile(`\bdesign/([\w-]+\.md)(?:#([\w-]+))?`)
	// numberedRecord also matches if the number is on the next line of a comment.
	numberedRecord = regexp.MustCompile(`[Dd]ecisions?(?:[ /]|\n[\s/#*]*)\[?\d+`)
)

// citationFaults returns the citations in a file of any language that lead to no section of the design.
func citationFaults(name, content string, pages map[string]string) (faults []string, citations int) {
	if strings.Contains(content, "ecision") {
		for _, record := range numberedRecord.FindAllString(content, -1) {
			faults = append(faults, name+": "+record+": cite a section of "+designFolder+" instead")
		}
	}
	for line := range strings.Lines(content) {
		if !strings.Contains(line, "design/") {
			continue
		}
		for _, m := range designCitation.FindAllStringSubmatch(line, -1) {
			citations++
			page, found := pages[designFolder+m[1]]
			if !found {
				faults = append(faults, name+": "+m[0]+": no such page")
			} else if m[2] != "" && !anchors(page)[m[2]] {
				faults = append(faults, name+": "+m[0]+": no such section")
			}
		}
	}
	return faults, citations
}

func TestCitedDesignSectionsExist(t *testing.T) {
	pages := documents(t)
	var wrong []string
	total := 0
	// A walk skips other modules and testdata, so the folders with such code are named.
	for _, folder := range []string{".", "bench", "hashicorp", "internal/compat/testdata"} {
		walkModule(t, filepath.Join(moduleRoot(t), folder), func(name, full string) {
			if name == "test/rules/design_test.go" {
				return
			}
			content, err := os.ReadFile(full)
			if err != nil {
				t.Fatal(err)
			}
			if slices.Contains(content, 0) {
				return // a binary file
			}
			faults, citations := citationFaults(path.Join(folder, name), string(content), pages)
			wrong = append(wrong, faults...)
			total += citations
		})
	}
	if total < 100 {
		t.Errorf("only %d citations were found: the pattern is broken", total)
	}
	report(t, "citations of the design", wrong)
}

func TestCitationRuleFindsMissingSectionsAndNumbers(t *testing.T) {
	pages := map[string]string{designFolder + "reads.md": "# Reads\n\n## Local reads\n"}
	for content, want := range map[string]int{
		"// A decision (design/reads.md#local-reads).": 0,
		"See docs/dev/design/reads.md.":                0,
		"/* design/reads.md#local */":                  1,
		"# design/writes.md#local-reads":               1,
		"Decisions 62 and 74":                          1,
		"\t// (decision\n\t// 82)":                     1,
		"docs/dev/decisions/0016":                      1,
	} {
		if got, _ := citationFaults("a", content, pages); len(got) != want {
			t.Errorf("%q: want %d faults, got %q", content, want, got)
		}
	}
}
