package rules

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// runMake runs make with echo in place of the go command, so that nothing is built, and returns the output. The
// arguments are separated by "|".
func runMake(t *testing.T, arguments string) (printed string, failed bool) {
	t.Helper()
	command := exec.Command("make", append([]string{"--no-print-directory", "GO=echo"}, strings.Split(arguments, "|")...)...)
	command.Dir = moduleRoot(t)
	// Remove settings that the user or a parent make may have exported.
	command.Env = slices.DeleteFunc(os.Environ(), func(set string) bool {
		name, _, _ := strings.Cut(set, "=")
		return slices.Contains([]string{"MAKEFLAGS", "MFLAGS", "MAKEOVERRIDES", "RUN", "SEED", "LONG"}, name)
	})
	out, err := command.CombinedOutput()
	return string(out), err != nil
}

func needsMake(t *testing.T) {
	t.Helper()
	for _, tool := range []string{"make", "sh", "gcc"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("there is no %s", tool)
		}
	}
}

func TestHelpFitsOnOneScreenAndNamesEveryTarget(t *testing.T) {
	needsMake(t)
	help, failed := runMake(t, "help")
	lines := strings.Split(strings.TrimSpace(help), "\n")
	if failed || len(lines) > 24 || slices.ContainsFunc(lines, func(line string) bool { return len(line) > 100 }) {
		t.Errorf("the help must have at most 24 lines of 100 columns:\n%s", help)
	}
	makefile, err := os.ReadFile(filepath.Join(moduleRoot(t), "Makefile"))
	if err != nil {
		t.Fatal(err)
	}
	named := append(strings.Fields(help), "help", "tools")
	for _, target := range regexp.MustCompile(`(?m)^([a-z0-9-]+):`).FindAllStringSubmatch(string(makefile), -1) {
		if !slices.Contains(named, target[1]) {
			t.Errorf("the help does not name the target %s", target[1])
		}
	}
}

func TestInvalidSettingsOfALongRunAreRejectedBeforeBuilding(t *testing.T) {
	needsMake(t)
	for arguments, want := range map[string]string{
		"SEED=abc":         `SEED must be a positive number: "abc"`,
		"SEED=-1":          `SEED must be a positive number: "-1"`,
		"SEED=0":           `SEED must be a positive number: "0"`,
		"SEED=1 2":         `SEED must be a positive number: "1 2"`,
		"SEED=17|LONG=1h":  `SEED repeats one run: leave out LONG or SEED`,
		"LONG=5":           `LONG must be a time such as 90s, 5m or 1h30m: "5"`,
		"LONG=0s":          `LONG must be a time such as 90s, 5m or 1h30m: "0s"`,
		"RUN=fuzz|SEED=17": `RUN=fuzz has no seed: leave out SEED`,
		"RUN=simm":         `RUN must be world, `,
	} {
		if printed, failed := runMake(t, "long|RUN=sim|"+arguments); !failed || !strings.HasPrefix(printed, want) {
			t.Errorf("make long %s: %q, want %q", arguments, printed, want)
		}
	}
}

func TestLongRunUsesNewSeedsAndRepeatsAFailure(t *testing.T) {
	needsMake(t)
	seedFlag := regexp.MustCompile(`(?m)^go test .* -seed=(\d+)$`)
	printed, failed := runMake(t, "long|RUN=torture|LONG=1s")
	passed := seedFlag.FindAllStringSubmatch(printed, -1)
	if failed || len(passed) == 0 {
		t.Fatalf("a run whose tests pass: %q", printed)
	}
	printed, failed = runMake(t, "long|RUN=torture|LONG=1h|GO=false")
	used := seedFlag.FindAllStringSubmatch(printed, -1)
	if !failed || len(used) != 1 || used[0][1] == passed[0][1] {
		t.Fatalf("a run must begin at a new seed, and stop at its first failure: %q", printed)
	}
	seed := used[0][1]
	if !strings.Contains(printed, "To repeat this failure: make long RUN=torture SEED="+seed+"\n") {
		t.Errorf("a failed run does not print its seed %s: %q", seed, printed)
	}
	printed, failed = runMake(t, "long|RUN=torture|SEED="+seed)
	if again := seedFlag.FindAllStringSubmatch(printed, -1); failed || len(again) != 1 || again[0][1] != seed {
		t.Errorf("SEED=%s does not run that seed once: %q", seed, printed)
	}
}

// Without a rule, `make sim` would succeed and run nothing, because a directory has that name.
func TestSimAndTortureRunTheGivenSeeds(t *testing.T) {
	needsMake(t)
	for target, want := range map[string]string{"sim": "-sim.runs=30 -sim.from=7", "torture": "-tortures=30 -seed=7"} {
		if printed, failed := runMake(t, target+"|RUNS=30|FROM=7"); failed || !strings.Contains(printed, want) {
			t.Errorf("make %s: %q, want %q", target, printed, want)
		}
		if printed, failed := runMake(t, target+"|RUNS=0"); !failed {
			t.Errorf("make %s RUNS=0 succeeded: %q", target, printed)
		}
	}
}

// scripts/test-phase.sh finds the slow tests by these calls. A test whose helper made the call would never run in full.
func TestOnlyTestFunctionsAskWhetherTheRunIsShort(t *testing.T) {
	call := regexp.MustCompile(`^[^/"]*\b(testing\.Short|slowtest\.Mark)\(`)
	found := regexp.MustCompile(`^\t+(slowtest\.Mark\(t\)|[a-z].* testing\.Short\(\))`)
	var hidden []string
	for _, s := range sources(t) {
		function := ""
		for i, line := range strings.Split(string(s.content), "\n") {
			if strings.HasPrefix(line, "func ") {
				function = line
			}
			inTest := s.test && strings.HasPrefix(function, "func Test")
			if call.MatchString(line) && s.pkg != "internal/slowtest" && (!inTest || !found.MatchString(line)) {
				hidden = append(hidden, fmt.Sprintf("%s:%d", s.path, i+1))
			}
		}
	}
	report(t, "call testing.Short and slowtest.Mark only in the test function", hidden)
}

// runScript runs shell commands in a folder that has a copy of the given folders of the module, and no more.
func runScript(t *testing.T, commands string, folders ...string) (printed string, failed bool) {
	t.Helper()
	needsMake(t)
	dir := t.TempDir()
	for _, folder := range folders {
		if err := os.CopyFS(filepath.Join(dir, folder), os.DirFS(filepath.Join(moduleRoot(t), folder))); err != nil {
			t.Fatal(err)
		}
	}
	command := exec.Command("sh", "-c", commands)
	command.Dir = dir
	out, err := command.CombinedOutput()
	return string(out), err != nil
}

func TestFailedPhaseHidesNoLaterOneAndIsListedWithItsCommand(t *testing.T) {
	printed, failed := runScript(t, `
		printf 'echo repeat: ./a TestA; echo repeat: ./b; exit 1' >two.sh
		. scripts/phases.sh
		begin late false
		phase first sh two.sh
		phase second echo skipped: a browser
		await late third
		finish`, "scripts")
	_, end, _ := strings.Cut(printed, "  skipped: a browser\n")
	want := `
  FAILED first (output: build/test/first.log). To repeat:
    sh two.sh ./a TestA
    sh two.sh ./b
  FAILED third (output: build/test/late.log). To repeat:
    false

  2 of 3 phases failed in `
	if !failed || !strings.HasPrefix(end, want) {
		t.Errorf("the script must fail, and end with%s\nbut it printed:\n%s", want, printed)
	}
}

func TestThreeSlowestTestsOfEachPhaseAreListed(t *testing.T) {
	printed, failed := runScript(t, `
		. scripts/phases.sh
		phase 'Go: all' printf 'slow: %s\n' '1s ./a A' '9s ./a B' '100s ./b C' '3s ./b D'
		phase none true
		phase Python sh -c 'echo slow: 20s a.py::e; echo the cause; exit 1'
		finish`, "scripts")
	const want = `

the cause


  the slowest tests of each phase:
    100s  ./b C (Go)
     20s  a.py::e (Python)
      9s  ./a B (Go)
      3s  ./b D (Go)

  FAILED Python`
	if !failed || !strings.Contains(printed, want) {
		t.Errorf("the script must fail, and print%s\nbut it printed:\n%s", want, printed)
	}
}

func TestDearestPackagesOfAllPhasesAreListed(t *testing.T) {
	printed, failed := runScript(t, `
		. scripts/phases.sh
		phase 'Go: all' printf 'cost: %s\n' '9.5s ./a: run 9.5s' '100.0s ./b: run 100.0s'
		phase Python echo cost: 20.0s a.py
		finish`, "scripts")
	const want = `
  the most processor time:
  100.0s  ./b: run 100.0s (Go)
   20.0s  a.py (Python)
    9.5s  ./a: run 9.5s (Go)
`
	if failed || !strings.Contains(printed, want) {
		t.Errorf("the script must print%s\nbut it printed:\n%s", want, printed)
	}
}

func TestWholeProductIsSkippedForAnotherGoExceptInCI(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the test of the whole product needs Linux")
	}
	// This Go has the signal table that oarlock knows, and no other file.
	const otherGo = `
		mkdir -p root/src/runtime && cp "$(go env GOROOT)/src/runtime/sigtab_linux_generic.go" root/src/runtime &&
		printf '#!/bin/sh\n[ "$2" = GOROOT ] && echo "$PWD/root" || echo other\n' >go && chmod +x go && GO=./go `
	const script = " sh scripts/world.sh optional"
	folders := []string{"scripts", "test/world/internal/virtual"}
	if printed, failed := runScript(t, otherGo+"CI="+script, folders...); failed || !strings.HasPrefix(printed, "skipped: ") {
		t.Errorf("the test is not skipped: %s", printed)
	}
	if printed, failed := runScript(t, otherGo+"CI=true"+script, folders...); !failed || strings.Contains(printed, "skipped") {
		t.Errorf("the test is skipped in CI: %s", printed)
	}
}

func TestPhaseInTheBackgroundPrintsItsOwnTime(t *testing.T) {
	printed, failed := runScript(t, `
		date() { cat clock; }
		alias times='printf "0m0.5s 0m0.5s\n1m2.5s 0m7.0s\n"'
		echo 5 >clock
		. scripts/phases.sh
		begin early sh -c 'echo 75 >clock'
		while kill -0 $! 2>/dev/null; do sleep 0.01; done
		phase front sh -c 'echo 200 >clock'
		await early back
		finish`, "scripts")
	const want = "front ok 2m 05s (processor 1m 10s) back ok 1m 10s (processor 1m 10s) all 2 phases passed in 3m 15s (processor 2m 20s)"
	if failed || strings.Join(strings.Fields(printed), " ") != want {
		t.Errorf("want %q, but the script printed:\n%s", want, printed)
	}
}

// quickAfter runs `make quick` after a file has been written. Go and the scripts that build or test do nothing.
func quickAfter(t *testing.T, file, content string) (printed string, failed bool) {
	t.Helper()
	return runScript(t, newRepository+`
		for script in flags lib c python; do : >scripts/$script.sh; done
		mkdir -p sim/mutants/bugs && : >sim/mutants/bugs/none.patch && echo build >.gitignore && commit
		mkdir -p `+filepath.Dir(file)+` && printf '%s\n' '`+content+`' >`+file+`
		GO=true BASE=HEAD sh scripts/quick.sh`, "scripts")
}

func TestQuickChecksAndTestsTheLanguageThatHasChanged(t *testing.T) {
	for _, tool := range []string{"python3", "g++", "bash"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("there is no %s", tool)
		}
	}
	tested := regexp.MustCompile(`(?m)^  (?:C|C\+\+|Python):`)
	for _, c := range []struct{ file, right, wrong, tests string }{
		{"bindings/python/oarlock/a.py", "x = 1", "def x(:", "  Python:"},
		{"bindings/c/include/a.h", "int x;", "int x", "  C:  C++:  Python:"},
		{"bindings/cpp/include/a.hpp", "class x {};", "class x {", "  C++:"},
		{"examples/a/a.c", "int x;", "int x", ""},
		{"scripts/a.sh", "if :; then :; fi", "if :; then :", ""},
		{".ci/run", "#!/usr/bin/env bash\nx=(1)", "#!/usr/bin/env bash\nx=(1", ""},
	} {
		t.Run(c.file, func(t *testing.T) {
			t.Parallel()
			if printed, failed := quickAfter(t, c.file, c.right); failed || strings.Join(tested.FindAllString(printed, -1), "") != c.tests {
				t.Errorf("it must pass, with the tests %q:\n%s", c.tests, printed)
			}
			if printed, failed := quickAfter(t, c.file, c.wrong); !failed || !strings.Contains(printed, c.file) {
				t.Errorf("it must fail, and name the file:\n%s", printed)
			}
		})
	}
}
