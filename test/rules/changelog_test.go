package rules

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// lastExemptRelease is the newest release whose notes need no programs.
const lastExemptRelease = "0.5.0"

// corrections introduces a list whose bullets need no programs.
const corrections = "Each of these changes corrects a wrong result:"

var (
	releaseHeading = regexp.MustCompile(`(?m)^## (\d+\.\d+\.\d+)`)
	bulletStart    = regexp.MustCompile(`(?m)^(?:[-*+]|\d+\.) `)
	correctionList = regexp.MustCompile(corrections + `\n\n(?:.+\n)+`)
	programLink    = regexp.MustCompile(`\]\((internal/compat/programs/([\d.]+)-[\w-]+(?:_test\.go|\.sh|\.py))\)`)
)

// unprovenBullets returns the bullets under "Before you upgrade" that neither link to a program of an earlier release nor
// correct a wrong result. The changelog begins with the newest release.
func unprovenBullets(changelog string, exists func(string) bool) (unproven []string) {
	var versions []string
	for _, m := range releaseHeading.FindAllStringSubmatch(changelog, -1) {
		versions = append(versions, m[1])
	}
	for i, section := range releaseHeading.Split(changelog, -1)[1:] {
		if versions[i] == lastExemptRelease {
			return unproven
		}
		_, notes, _ := strings.Cut(section, "\n### Before you upgrade\n")
		notes, _, _ = strings.Cut(notes, "\n### ")
		notes = correctionList.ReplaceAllString(notes, "")
		proves := func(link []string) bool { return exists(link[1]) && slices.Contains(versions[i+1:], link[2]) }
		for _, bullet := range bulletStart.Split(notes, -1)[1:] {
			bullet = strings.Join(strings.Fields(bullet), " ")
			if !slices.ContainsFunc(programLink.FindAllStringSubmatch(bullet, -1), proves) {
				unproven = append(unproven, bullet)
			}
		}
	}
	return append(unproven, "the section of "+lastExemptRelease+" was not found")
}

func TestEachUpgradeNoteHasAProgramOrCorrectsAWrongResult(t *testing.T) {
	report(t, `each bullet under "Before you upgrade" links to a program of an earlier release in internal/compat/programs, `+
		`or is in the list after "`+corrections+`"`, unprovenBullets(documents(t)["CHANGELOG.md"], existsInModule(t)))
}

func TestChangelogRuleFindsBulletsWithoutProof(t *testing.T) {
	const notes = "\n\n### Before you upgrade\n\nA remark.\n\n"
	link := func(name string) string { return "[program](internal/compat/programs/" + name + ")" }
	want := []string{"bare", link("0.5.0-gone.sh"), link("README.md"), link("0.6.0-a.py")}
	changelog := "## 0.10.0-dev" + notes + corrections + "\n\n- a long\n  one\n- another\n\nOthers:\n\n" +
		"- bare\n- " + link("0.6.0-a.py") + "\n\n### Changes\n\n- new\n\n" +
		"## 0.6.0" + notes + "- " + strings.Join(want[1:], "\n- ") + "\n- " + link("0.5.0-b_test.go") + "\n\n## 0.5.0" + notes + "- old\n"
	got := unprovenBullets(changelog, func(name string) bool { return !strings.Contains(name, "gone") })
	if !slices.Equal(got, want) {
		t.Errorf("want %q, got %q", want, got)
	}
}
