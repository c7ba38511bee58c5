// Command mutants tests the tests: it inserts planted bugs into oarlock, one at a time, and checks that each is found.
// As a control, the seed or the test that finds a bug must pass without it. `make mutants` runs the command, and
// docs/dev/testing.md#planted-bugs describes it.
//
// The command needs no handler for signals. It saves each result at once, so it may be killed at any time.
package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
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
	mutantsDir = "sim/mutants"
	buildDir   = "build/mutants" // emptied at the start, and removed at the end unless -keep is given
)

// The folders of planted bugs, in mutantsDir.
const (
	simulatorBugs = "bugs"
	testBugs      = "tests"
	editsBugs     = "edits" // like testBugs, but too slow for the default
	worldBugs     = "world"
)

type options struct {
	only    string
	from    uint64
	runs    uint64
	sample  int
	workers int
	goTool  string
	overlay string
	keep    bool
	world   time.Duration
}

func main() {
	var o options
	flag.StringVar(&o.only, "only", "", "bugs to insert: patterns for NAME or FOLDER/NAME, separated by commas (default all quick ones)")
	flag.Uint64Var(&o.from, "from", 0, "search for the simulators' bugs from this seed, and neither read nor write "+seedsFile)
	flag.Uint64Var(&o.runs, "runs", 2000, "number of seeds in which a search must find a bug")
	flag.IntVar(&o.sample, "sample", 0, "insert only this many bugs, chosen at random by the value of -from")
	flag.IntVar(&o.workers, "workers", runtime.GOMAXPROCS(0), "simulations that run at the same time")
	flag.StringVar(&o.goTool, "go", "go", "the go command")
	flag.StringVar(&o.overlay, "overlay", "", "the overlay of other builds, with which the simulators then share compiled packages")
	flag.BoolVar(&o.keep, "keep", false, "build one test program for each bug, and keep them in "+buildDir)
	flag.DurationVar(&o.world, "world", 0, "search for the bugs of the test of the whole product instead, each for at most this long")
	flag.Parse()
	if err := run(o); err != nil {
		fmt.Fprintf(os.Stderr, "\nFAILED\n%v\n", err)
		os.Exit(1)
	}
}

func run(o options) error {
	if o.runs < 1 || o.workers < 1 {
		return errors.New("-runs and -workers must be at least 1")
	}
	root, err := moduleRoot(o.goTool)
	if err != nil {
		return err
	}
	bugs, err := selectBugs(root, o)
	if err != nil {
		return err
	}
	b := builder{goTool: o.goTool, root: root, dir: filepath.Join(root, buildDir)}
	if err := os.RemoveAll(b.dir); err != nil {
		return err
	}
	if o.world > 0 {
		return errors.Join(searchInWorld(o, b, bugs), os.RemoveAll(b.dir))
	}
	r := &report{out: os.Stdout, began: time.Now(), total: len(bugs)}
	if err := searchInSimulators(o, b, inFolders(bugs, simulatorBugs), r); err != nil {
		r.fail(err)
	}
	if err := searchInTests(b, inFolders(bugs, testBugs, editsBugs), r); err != nil {
		r.fail(err)
	}
	if o.keep {
		return r.finish()
	}
	return errors.Join(r.finish(), os.RemoveAll(b.dir))
}

// selectBugs reads the bugs that the options select.
func selectBugs(root string, o options) ([]bug, error) {
	folders := []string{simulatorBugs, testBugs, editsBugs}
	switch {
	case o.world > 0:
		folders = []string{worldBugs}
	case o.from > 0:
		folders = []string{simulatorBugs}
	case o.only == "":
		folders = []string{simulatorBugs, testBugs}
	}
	all, err := readBugs(root, folders...)
	if err != nil {
		return nil, err
	}
	patterns := strings.Split(cmp.Or(o.only, "*"), ",")
	for _, pattern := range patterns {
		if !slices.ContainsFunc(all, func(b bug) bool { return b.matches(pattern) }) {
			return nil, fmt.Errorf("%q matches no bug in these folders of %s: %s", pattern, mutantsDir, strings.Join(folders, ", "))
		}
	}
	bugs := slices.DeleteFunc(all, func(b bug) bool { return !slices.ContainsFunc(patterns, b.matches) })
	if o.sample > 0 && o.sample < len(bugs) {
		rand.New(rand.NewPCG(o.from, 0)).Shuffle(len(bugs), func(i, k int) { bugs[i], bugs[k] = bugs[k], bugs[i] })
		bugs = bugs[:o.sample]
	}
	return bugs, nil
}

// matches reports whether a shell pattern matches the bug's name, with or without its folder.
func (b *bug) matches(pattern string) bool {
	name := b.name
	if strings.Contains(pattern, "/") {
		name = b.folder + "/" + name
	}
	ok, err := path.Match(pattern, name)
	return ok && err == nil
}

func inFolders(bugs []bug, folders ...string) []bug {
	return slices.DeleteFunc(slices.Clone(bugs), func(b bug) bool { return !slices.Contains(folders, b.folder) })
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
