package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

const sampleProgram = `package main

const factor = 10

func sum(terms ...int) (total int) {
	defer func() { total *= factor }()
	total, last := terms[0], terms[1]
	total += last
	return
}

func show(_ string, n int) {
	print(n)
}

func main() {
	show("", sum(3, 2))
}
`

func TestCombinationRunsOnlyTheActiveBug(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(root, "go.mod"), []byte("module sample\ngo 1.24\n"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(root, "main.go"), []byte(sampleProgram), 0o600))
	replace := func(before, after string) edit { return edit{"main.go", before + "\n", after + "\n"} }
	minus := replace("\ttotal += last", "total -= last")
	cases := []struct {
		name     string
		edits    []edit
		combined bool
		output   string
	}{
		{"minus", []edit{minus}, true, "10"},
		{"times", []edit{replace("\ttotal += last", "total *= last")}, true, "60"},
		{"two-functions", []edit{minus, replace("\tshow(\"\", sum(3, 2))", "print(sum(9, 2))")}, true, "70"},
		{"constant", []edit{minus, replace("const factor = 10", "const factor = 11")}, false, "50"},
		{"blank-parameter", []edit{minus, replace("\tprint(n)", "print(-n)")}, false, "50"},
	}
	all := combination{root: root, files: map[string]*sourceFile{}}
	for _, c := range cases {
		combined, err := all.add(&bug{name: c.name, edits: c.edits})
		require.NoError(t, err)
		require.Equal(t, c.combined, combined, c.name)
	}
	for name, text := range all.changedFiles() {
		require.NoError(t, os.WriteFile(filepath.Join(root, name), []byte(text), 0o600))
	}
	out, err := exec.Command("go", "-C", root, "build").CombinedOutput()
	require.NoError(t, err, "%s", out)
	for _, c := range cases {
		t.Setenv(bugVariable, c.name)
		out, err := exec.Command(filepath.Join(root, "sample")).CombinedOutput()
		require.NoError(t, err)
		require.Equal(t, c.output, string(out), c.name)
	}
}
