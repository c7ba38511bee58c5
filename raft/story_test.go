package raft

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the transcripts in testdata/stories")

// A story is a script together with its transcript. Lines that start with "> " are commands (story_commands_test.go),
// lines that start with "#" are comments, and all other lines are the expected output. The invariants are checked
// throughout.
func TestStoriesMatchTheirTranscripts(t *testing.T) {
	files, err := filepath.Glob("testdata/stories/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			was, err := os.ReadFile(file)
			require.NoError(t, err)
			is := playStory(t, string(was))
			if *rewrite && !bytes.Equal(was, []byte(is)) {
				require.NoError(t, os.WriteFile(file, []byte(is), 0o644))
				return
			}
			require.Equal(t, string(was), is, "the transcript differs; run go test ./raft -run TestStories -rewrite, and review the diff")
		})
	}
}

// playStory runs a script, and returns it with the actual output after each command.
func playStory(t *testing.T, script string) string {
	s := &story{t: t}
	var out strings.Builder
	for _, line := range strings.Split(script, "\n") {
		command, is := strings.CutPrefix(line, "> ")
		if !is && !strings.HasPrefix(line, "#") {
			continue // Skip the expected output.
		}
		if is || out.Len() > 0 && !strings.HasSuffix(out.String(), "\n\n") && !endsInComment(out.String()) {
			addBlankLine(&out)
		}
		out.WriteString(line + "\n")
		if is {
			out.WriteString(s.runCommand(command))
		}
	}
	return out.String()
}

// addBlankLine separates the previous command's output from the next command. A comment stays with the command that
// follows it.
func addBlankLine(out *strings.Builder) {
	text := out.String()
	if text == "" || endsInComment(text) || strings.HasSuffix(text, "\n\n") {
		return
	}
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	if !strings.HasPrefix(lines[len(lines)-1], "> ") {
		out.WriteString("\n")
	}
}

func endsInComment(text string) bool {
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	return strings.HasPrefix(lines[len(lines)-1], "#")
}
