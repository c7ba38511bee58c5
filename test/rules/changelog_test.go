package rules

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	upgradeHeading = "Before you upgrade"
	upgradeSteps   = "internal/compat/upgrade-steps"
)

// upgradeNotes returns the text under upgradeHeading, on one line. It is empty unless that heading is the first one of the
// changelog's newest section.
func upgradeNotes(changelog string) string {
	_, first, _ := strings.Cut(releaseHeading.Split(changelog, -1)[1], "\n### ")
	notes, isFirst := strings.CutPrefix(first, upgradeHeading+"\n")
	if !isFirst {
		return ""
	}
	notes, _, _ = strings.Cut(notes, "\n### ")
	return strings.Join(strings.Fields(notes), " ")
}

// quotesStep reports whether the first line of a patch quotes words of the notes.
func quotesStep(patch, notes string) bool {
	line, _, _ := strings.Cut(patch, "\n")
	words, isStep := strings.CutPrefix(line, "Step: ")
	return isStep && strings.TrimSpace(words) != "" && strings.Contains(notes, words)
}

// scripts/released.sh may edit a program of the last release only as the changelog tells users to.
func TestChangelogBeginsWithTheStepOfEachEditOfAReleasedProgram(t *testing.T) {
	notes := upgradeNotes(documents(t)["CHANGELOG.md"])
	require.NotEmpty(t, notes, "the newest section of CHANGELOG.md must begin with the heading %q", upgradeHeading)
	files, err := os.ReadDir(filepath.Join(moduleRoot(t), upgradeSteps))
	require.NoError(t, err)
	var unexplained []string
	for _, file := range files {
		text, err := os.ReadFile(filepath.Join(moduleRoot(t), upgradeSteps, file.Name()))
		require.NoError(t, err)
		if file.Name() != "README.md" && !quotesStep(string(text), notes) {
			unexplained = append(unexplained, upgradeSteps+"/"+file.Name())
		}
	}
	report(t, `a patch begins with "Step: " and words from "`+upgradeHeading+`" in CHANGELOG.md`, unexplained)
}

func TestChangelogRuleAcceptsOnlyTheStepsOfTheNewestRelease(t *testing.T) {
	const (
		steps   = "\n### " + upgradeHeading + "\n\n- Call\n  `Rollback`.\n"
		changes = "\n### Changes\n\n- Faster.\n"
		older   = "\n## 0.1.0\n\n### " + upgradeHeading + "\n\n- Stop all servers.\n"
	)
	require.Empty(t, upgradeNotes("## 0.2.0\n"+changes+steps+older))
	require.Empty(t, upgradeNotes("## 0.2.0\n"+older))
	notes := upgradeNotes("## 0.2.0\n" + steps + changes + older)
	require.True(t, quotesStep("Step: Call `Rollback`\n\ndiff", notes))
	for _, patch := range []string{"Step: Faster", "Step: Stop all servers", "Step: \nCall", "Call `Rollback`"} {
		require.False(t, quotesStep(patch, notes), patch)
	}
}
