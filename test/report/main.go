// Command report runs `go test` with its own arguments, and prints only what a reader needs: the output of each test that
// failed, and one line for each package. It ends with the lines that scripts/phases.sh collects: "skipped: TEST: REASON",
// "slow: SECONDS PACKAGE TEST", "cost: SECONDS PACKAGE: PARTS" and, for each failure, "repeat: PACKAGE [TEST]".
package main

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// event is one line of `go test -json`.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64 // in seconds
}

// subject is a test function with all its subtests, or a package if test is empty.
type subject struct{ folder, test string }

type report struct {
	module  string
	out     io.Writer
	output  map[subject][]string // of the subjects that have not ended
	seconds map[subject]float64  // of the tests that took a second or more
	failed  []subject
	skipped []string
	passed  int
}

func (r *report) add(e event) {
	function, _, isSubtest := strings.Cut(e.Test, "/")
	s := subject{"." + strings.TrimPrefix(e.Package, r.module), function}
	switch {
	case e.Action == "build-output":
		fmt.Fprint(r.out, e.Output)
	case e.Action == "output" && !strings.HasPrefix(e.Output, "=== "):
		r.output[s] = append(r.output[s], e.Output)
	case e.Action == "skip" && e.Test != "":
		r.noteSkip(s, e.Test)
	}
	if e.Test != "" && e.Elapsed >= 1 {
		r.seconds[s] = max(r.seconds[s], e.Elapsed) // The time of a function leaves out its parallel subtests.
	}
	if isSubtest || !slices.Contains([]string{"pass", "fail", "skip"}, e.Action) {
		return
	}
	switch {
	case e.Test == "":
		r.endPackage(s, e.Action)
	case e.Action == "fail":
		r.fail(s)
	case e.Action == "pass":
		r.passed++
	}
	delete(r.output, s)
}

// noteSkip records a skipped test, unless another phase runs it. The reason is the last line that the test has logged.
func (r *report) noteSkip(s subject, name string) {
	reason := "no reason"
	for _, line := range r.output[s] {
		if _, text, ok := strings.Cut(line, ": "); ok && !strings.HasPrefix(strings.TrimSpace(line), "--- ") {
			reason = strings.TrimSpace(text)
		}
	}
	if !strings.Contains(reason, "make test-all runs it") {
		r.skipped = append(r.skipped, fmt.Sprintf("%s %s: %s", s.folder, name, reason))
	}
}

func (r *report) fail(s subject) {
	fmt.Fprint(r.out, strings.Join(r.output[s], ""))
	r.failed = append(r.failed, s)
}

// endPackage prints the result of a package. After a panic or a timeout, the tests that were running have no result. Any of
// them may be the cause, so the whole package must be repeated.
func (r *report) endPackage(p subject, action string) {
	lines := r.output[p]
	if action != "fail" {
		fmt.Fprint(r.out, strings.Join(lines[max(len(lines)-1, 0):], ""))
		return
	}
	explained := slices.ContainsFunc(r.failed, func(s subject) bool { return s.folder == p.folder })
	for s, unfinished := range r.output {
		if s.folder == p.folder && s != p {
			fmt.Fprint(r.out, strings.Join(unfinished, ""))
			explained = false
		}
	}
	fmt.Fprint(r.out, strings.Join(lines, ""))
	if !explained {
		r.failed = append(r.failed, p)
	}
}

// printSlowest prints the ten slowest tests, the slowest first.
func (r *report) printSlowest() {
	tests := slices.SortedFunc(maps.Keys(r.seconds), func(a, b subject) int { return cmp.Compare(r.seconds[b], r.seconds[a]) })
	for _, s := range tests[:min(len(tests), 10)] {
		fmt.Fprintf(r.out, "slow: %.0fs %s %s\n", r.seconds[s], s.folder, s.test)
	}
}

// summarize reads the events of one `go test` in a module, and writes the report.
func summarize(module string, events io.Reader, out io.Writer) error {
	r := &report{module: module, out: out, output: make(map[subject][]string), seconds: make(map[subject]float64)}
	lines := bufio.NewScanner(events)
	lines.Buffer(nil, 64<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			fmt.Fprintln(out, lines.Text())
			continue
		}
		r.add(e)
	}
	r.printSlowest()
	for _, line := range r.skipped {
		fmt.Fprintln(out, "skipped:", line)
	}
	for _, s := range r.failed {
		fmt.Fprintln(out, strings.TrimSpace("repeat: "+s.folder+" "+s.test))
	}
	fmt.Fprintf(out, "%d passed, %d failed\n", r.passed, len(r.failed))
	if lines.Err() == nil && r.passed+len(r.failed)+len(r.skipped) == 0 {
		return errors.New("no test has run")
	}
	return lines.Err()
}

// measureFlag is the first argument when `go test` starts this program in place of a test program.
const measureFlag = "-measure"

// run tests the module in the current folder. It keeps its measurements in the folder work.
func run(work string) error {
	goCommand := cmp.Or(os.Getenv("GO"), "go")
	list := exec.Command(goCommand, "list", "-m", "-f", "{{.Path}} {{.Dir}}")
	list.Env = append(os.Environ(), "GOWORK=off") // A workspace would list all its modules.
	list.Stderr = os.Stderr
	listed, err := list.Output()
	if err != nil {
		return fmt.Errorf("cannot find the module: %w", err)
	}
	module, root, _ := strings.Cut(strings.TrimSpace(string(listed)), " ")
	self, err := os.Executable()
	if err != nil {
		return err
	}
	graph, runs := filepath.Join(work, "graph"), filepath.Join(work, "runs")
	if err := os.WriteFile(runs, nil, 0o600); err != nil {
		return err
	}
	flags := []string{"test", "-json", "-debug-actiongraph=" + graph, fmt.Sprintf("-exec='%s' %s '%s'", self, measureFlag, runs)}
	test := exec.Command(goCommand, append(flags, os.Args[1:]...)...)
	test.Stderr = os.Stderr
	events, err := test.StdoutPipe()
	if err != nil {
		return err
	}
	if err := test.Start(); err != nil {
		return err
	}
	err = summarize(module, events, os.Stdout)
	if err := errors.Join(err, events.Close(), test.Wait()); err != nil {
		return err
	}
	return printCosts(module, root, graph, runs)
}

func printCosts(module, root, graphFile, runsFile string) error {
	graph, graphErr := os.ReadFile(graphFile)
	runs, runsErr := os.ReadFile(runsFile)
	c := costs{}
	if err := errors.Join(graphErr, runsErr, c.addBuild(module, bytes.NewReader(graph)), c.addRuns(root, bytes.NewReader(runs))); err != nil {
		return fmt.Errorf("cannot read the processor time of the packages: %w", err)
	}
	c.print(os.Stdout)
	return nil
}

func exitOn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "go test:", err)
		os.Exit(1)
	}
}

func main() {
	if len(os.Args) > 3 && os.Args[1] == measureFlag {
		status, err := measure(os.Args[2], os.Args[3:])
		exitOn(err)
		os.Exit(status)
	}
	work, err := os.MkdirTemp("", "oarlock-report-")
	exitOn(err)
	exitOn(errors.Join(run(work), os.RemoveAll(work)))
}
