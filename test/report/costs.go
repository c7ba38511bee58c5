package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// cost is the processor time of one package. Unlike the elapsed time, it hardly depends on what else the machine does.
type cost struct{ compile, link, run time.Duration }

func (c cost) total() time.Duration { return c.compile + c.link + c.run }

// costs has the cost of each folder of a module. What Go takes from its cache costs nothing.
type costs map[string]cost

// otherModules stands for all packages outside the module.
const otherModules = "other-modules"

// action is a step of a build, as `go test -debug-actiongraph` writes it.
type action struct {
	Mode, Package   string
	CmdUser, CmdSys time.Duration
}

// addBuild adds what the compiler and the linker have used.
func (c costs) addBuild(module string, graph io.Reader) error {
	var actions []action
	if err := json.NewDecoder(graph).Decode(&actions); err != nil {
		return err
	}
	for _, a := range actions {
		tested := strings.TrimSuffix(strings.TrimSuffix(a.Package, ".test"), "_test")
		folder := otherModules
		if tested == module || strings.HasPrefix(tested, module+"/") {
			folder = "." + strings.TrimPrefix(tested, module)
		}
		sum := c[folder]
		if a.Mode == "link" {
			sum.link += a.CmdUser + a.CmdSys
		} else {
			sum.compile += a.CmdUser + a.CmdSys
		}
		c[folder] = sum
	}
	return nil
}

// testRun is what one test program has used, with the processes that it has waited for.
type testRun struct {
	Dir  string
	Used time.Duration
}

// addRuns adds the lines that measure has written. root is the folder of the module.
func (c costs) addRuns(root string, runs io.Reader) error {
	lines := bufio.NewScanner(runs)
	for lines.Scan() {
		var r testRun
		if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
			return err
		}
		folder := "." + strings.TrimPrefix(r.Dir, root)
		sum := c[folder]
		sum.run += r.Used
		c[folder] = sum
	}
	return lines.Err()
}

// print writes a line for each package that has cost anything, the dearest first.
func (c costs) print(out io.Writer) {
	dearerFirst := func(a, b string) int { return cmp.Or(cmp.Compare(c[b].total(), c[a].total()), cmp.Compare(a, b)) }
	for _, folder := range slices.SortedFunc(maps.Keys(c), dearerFirst) {
		if p := c[folder]; p.total() > 0 {
			fmt.Fprintf(out, "cost: %.1fs %s: compile %.1fs, link %.1fs, run %.1fs\n",
				p.total().Seconds(), folder, p.compile.Seconds(), p.link.Seconds(), p.run.Seconds())
		}
	}
}

// measure runs a test program for `go test -exec`, appends a testRun to the file runs, and returns the program's exit status.
func measure(runs string, command []string) (int, error) {
	test := exec.Command(command[0], command[1:]...)
	test.Stdout, test.Stderr = os.Stdout, os.Stderr
	ended := test.Run()
	if test.ProcessState == nil {
		return 0, ended
	}
	dir, err := os.Getwd()
	if err != nil {
		return 0, err
	}
	file, err := os.OpenFile(runs, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return 0, err
	}
	err = json.NewEncoder(file).Encode(testRun{dir, test.ProcessState.UserTime() + test.ProcessState.SystemTime()})
	if !test.ProcessState.Exited() {
		err = errors.Join(err, ended) // It names the signal.
	}
	return test.ProcessState.ExitCode(), errors.Join(err, file.Close())
}
