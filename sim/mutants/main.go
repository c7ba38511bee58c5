// Command mutants tests the simulator by inserting known bugs into oarlock, one at a time. It searches for each bug
// several times, from different starting seeds, and every search must find the bug within a limited number of seeds.
// The unchanged code must then pass with the same seeds. `make mutants` runs the command, and docs/dev/mutants.md describes
// it. With -world, it tests package test/world instead, and with -edits package test/edits, each with its own bugs.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"
)

const (
	bugsDir  = "sim/mutants/bugs"
	buildDir = "build/mutants" // emptied at the start, and removed at the end unless -keep is given
)

// startGap is the distance between starting seeds. It ensures that the seed ranges of the searches do not overlap.
const startGap = 2000

type options struct {
	only    string
	runs    uint64
	starts  int
	workers int
	goTool  string
	keep    bool
	edits   bool
	world   time.Duration
}

func main() {
	var o options
	flag.StringVar(&o.only, "only", "", "bugs to insert: shell patterns, separated by commas (default all)")
	flag.Uint64Var(&o.runs, "runs", startGap, "maximum number of seeds to try in each search for a bug")
	flag.IntVar(&o.starts, "starts", 5, "number of searches for each bug, each from a different starting seed")
	flag.IntVar(&o.workers, "workers", runtime.NumCPU(), "simulations that run at the same time")
	flag.StringVar(&o.goTool, "go", "go", "the go command")
	flag.BoolVar(&o.keep, "keep", false, "build one test program for each bug, and keep them in "+buildDir)
	flag.DurationVar(&o.world, "world", 0, "search for each bug of "+worldBugsDir+" with the test of the whole product, for at most this long")
	flag.BoolVar(&o.edits, "edits", false, "search for each bug of "+editsBugsDir+" with the test of edited programs")
	flag.Parse()
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(o options) error {
	if o.runs < 1 || o.runs > startGap || o.starts < 1 || o.workers < 1 {
		return fmt.Errorf("-runs must be from 1 to %d; -starts and -workers must be at least 1", startGap)
	}
	root, err := moduleRoot(o.goTool)
	if err != nil {
		return err
	}
	from := bugsDir
	if o.world > 0 {
		from = worldBugsDir
	} else if o.edits {
		from = editsBugsDir
	}
	bugs, err := readBugs(filepath.Join(root, from))
	if err != nil {
		return err
	}
	bugs = slices.DeleteFunc(bugs, func(b bug) bool { return !matchesAny(o.only, b.name) })
	if len(bugs) == 0 {
		return fmt.Errorf("no bug in %s matches %q", from, o.only)
	}
	dir := filepath.Join(root, buildDir)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	b := builder{goTool: o.goTool, root: root, dir: dir}
	if o.world > 0 {
		return errors.Join(searchInWorld(o, b, bugs), os.RemoveAll(dir))
	}
	if o.edits {
		return errors.Join(searchInEdits(b, bugs), os.RemoveAll(dir))
	}
	h := newSearch(o, b, bugs)
	err = h.run()
	h.printReport(os.Stdout)
	if o.keep {
		return err
	}
	return errors.Join(err, os.RemoveAll(dir))
}

// matchesAny reports whether a name matches one of the comma-separated patterns.
func matchesAny(patterns, name string) bool {
	for _, p := range strings.Split(patterns, ",") {
		if ok, err := path.Match(p, name); p == "" || err == nil && ok {
			return true
		}
	}
	return false
}

// moduleRoot returns the root of the module that contains the current directory.
func moduleRoot(tool string) (string, error) {
	out, err := exec.Command(tool, "env", "GOMOD").Output()
	if err != nil {
		return "", err
	}
	file := strings.TrimSpace(string(out))
	if filepath.Base(file) != "go.mod" {
		return "", errors.New("the current directory is not inside the Go module")
	}
	return filepath.Dir(file), nil
}
