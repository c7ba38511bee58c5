package main

import (
	"encoding/json"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// reportOf returns the report of events that are written as "action|folder|test|output|seconds".
func reportOf(t *testing.T, lines ...string) (string, error) {
	var events, out strings.Builder
	for _, line := range lines {
		part := strings.Split(line+"||||", "|")
		seconds, err := strconv.ParseFloat("0"+part[4], 64)
		require.NoError(t, err)
		require.NoError(t, json.NewEncoder(&events).Encode(event{part[0], "module" + part[1], part[2], part[3] + "\n", seconds}))
	}
	err := summarize("module", strings.NewReader(events.String()), &out)
	return out.String(), err
}

func TestReportShowsFailuresAndSkipsOnly(t *testing.T) {
	out, err := reportOf(t,
		"output|/a|TestGood|noise", "pass|/a|TestGood",
		"output|/a|TestBad/one|=== RUN TestBad/one", "output|/a|TestBad/one|a_test.go:3: wrong", "fail|/a|TestBad/one", "fail|/a|TestBad",
		"output|/a||FAIL a", "fail|/a",
		"output||TestPage|b_test.go:7: no browser: install one", "output||TestPage|--- SKIP: TestPage (0.00s)", "skip||TestPage",
		"output||TestLong|b_test.go:9: slow: make test-all runs it", "skip||TestLong",
		"output|||PASS", "output|||ok root", "pass",
	)
	require.NoError(t, err)
	require.Equal(t, `a_test.go:3: wrong
FAIL a
ok root
skipped: . TestPage: no browser: install one
repeat: ./a TestBad
1 passed, 1 failed
`, out)
}

func TestPackageThatCrashesOrDoesNotCompileIsRepeatedWhole(t *testing.T) {
	out, err := reportOf(t,
		"fail|/a|TestBad", "output|/a|TestHangs|panic: test timed out", "fail|/a",
		"build-output|||b.go:1: syntax error", "fail|/b",
	)
	require.NoError(t, err)
	require.Equal(t, `panic: test timed out
b.go:1: syntax error
repeat: ./a TestBad
repeat: ./a
repeat: ./b
0 passed, 3 failed
`, out)
}

func TestSlowestTestsComeFirstAndIncludeTheirParallelSubtests(t *testing.T) {
	out, err := reportOf(t,
		"pass|/a|TestFast||0.9", "fail|/a|TestBad||2.1", "pass|/a|TestParallel/one||12", "pass|/a|TestParallel||1", "fail|/a|||16",
	)
	require.NoError(t, err)
	require.Equal(t, `slow: 12s ./a TestParallel
slow: 2s ./a TestBad
repeat: ./a TestBad
2 passed, 1 failed
`, out)
}

func TestRunWithoutAnyTestFails(t *testing.T) {
	_, err := reportOf(t, "output|/a||ok a [no tests to run]", "pass|/a")
	require.ErrorContains(t, err, "no test has run")
}
