package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestOnlyTheNamedFailureOfAPassingTestFindsABug(t *testing.T) {
	slowtest.Mark(t)
	root := t.TempDir()
	for name, text := range map[string]string{
		"go.mod": "module sample\ngo 1.24\n",
		"a.go":   "package sample\nfunc answer() int {\nreturn 42\n}\n",
		"a_test.go": `package sample
			import "testing"
			func TestAnswer(t *testing.T) { if answer() < 42 { t.Error("too small") } }
			func TestBroken(t *testing.T) { t.Error("too small") }`,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(root, name), []byte(text), 0o600))
	}
	sample := func(name, test, text, body string) bug {
		return bug{name: name, finder: "go . " + test, rule: text, edits: []edit{{"a.go", "return 42\n", body + "\n"}}}
	}
	bugs := []bug{
		sample("misspelt", "TestAnswer", "undefined", "return x"),
		sample("harmless", "TestAnswer", "too small", "return 43"),
		sample("other-text", "TestAnswer", "too large", "return 41"),
		sample("no-control", "TestBroken", "too small", "return 41"),
		sample("real", "TestAnswer", "too small", "return 41"),
	}
	var out strings.Builder
	r := &report{out: &out, total: len(bugs)}
	require.NoError(t, searchInTests(builder{goTool: "go", root: root, dir: filepath.Join(root, buildDir)}, bugs, r))
	err := r.finish()
	require.ErrorContains(t, err, "misspelt: `go . TestAnswer` has no verdict")
	require.ErrorContains(t, err, "harmless: `go . TestAnswer` does not find the bug")
	require.ErrorContains(t, err, "other-text: `go . TestAnswer` fails without the text")
	require.ErrorContains(t, err, "without a bug, `go . TestBroken` fails")
	require.ErrorContains(t, err, "4 of 5 bugs were not found")
	require.Contains(t, out.String(), "1 of 5  real")
}
