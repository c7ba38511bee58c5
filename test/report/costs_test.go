package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCostOfAPackageIncludesItsTestsAndItsProgram(t *testing.T) {
	const graph = `[
		{"Mode": "build", "Package": "module/a", "CmdUser": 1000000000, "CmdSys": 500000000},
		{"Mode": "build", "Package": "module/a_test", "CmdUser": 2000000000},
		{"Mode": "link", "Package": "module/a.test", "CmdUser": 700000000},
		{"Mode": "build", "Package": "module/cached"},
		{"Mode": "build", "Package": "module", "CmdUser": 100000000},
		{"Mode": "build", "Package": "modules/b", "CmdUser": 3000000000},
		{"Mode": "build", "Package": "fmt", "CmdUser": 1000000000}]`
	const runs = `{"Dir": "/root/a", "Used": 9000000000}` + "\n" + `{"Dir": "/root", "Used": 200000000}`
	c := costs{}
	require.NoError(t, c.addBuild("module", strings.NewReader(graph)))
	require.NoError(t, c.addRuns("/root", strings.NewReader(runs)))
	var out strings.Builder
	c.print(&out)
	require.Equal(t, `cost: 13.2s ./a: compile 3.5s, link 0.7s, run 9.0s
cost: 4.0s other-modules: compile 4.0s, link 0.0s, run 0.0s
cost: 0.3s .: compile 0.1s, link 0.0s, run 0.2s
`, out.String())
}

func TestMeasuredProgramThatFailsOrIsKilledFailsItsPackage(t *testing.T) {
	runs := filepath.Join(t.TempDir(), "runs")
	require.NoError(t, os.WriteFile(runs, nil, 0o600))
	status, err := measure(runs, []string{"sh", "-c", "exit 3"})
	require.NoError(t, err)
	require.Equal(t, 3, status)
	_, err = measure(runs, []string{"sh", "-c", "kill -KILL $$"})
	require.ErrorContains(t, err, "killed")
	_, err = measure(runs, []string{filepath.Join(t.TempDir(), "missing")})
	require.ErrorIs(t, err, os.ErrNotExist)

	written, err := os.ReadFile(runs)
	require.NoError(t, err)
	require.Equal(t, 2, strings.Count(string(written), "\n"), "each program that has run has a line")
}
