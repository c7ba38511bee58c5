package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
)

// searchInSimulators searches for bugs with the simulators, and reports each result.
func searchInSimulators(o options, b builder, bugs []bug, r *report) error {
	var seeds rememberedSeeds
	if o.from == 0 {
		var err error
		if seeds, err = readSeeds(filepath.Join(b.root, seedsFile)); err != nil {
			return err
		}
	}
	binaries := planBuilds(o, b, bugs, r)
	run := func(simulator string, with *bug, from, to uint64) (*detection, error) {
		name := ""
		if with != nil {
			name = with.name
		}
		binary, err := binaries[cmp.Or(name, simulator)]()
		if err != nil {
			return nil, err
		}
		return runSeeds(binary, name, filepath.Join(b.root, simulator), from, to)
	}
	newSearch(bugs, max(o.from, 1), o.runs, seeds, run, r).run(o.workers)
	return nil
}

// planBuilds returns functions that build a test binary on their first call, and return its path. The key is a bug's name,
// or a simulator for its control. The control uses the combination with no active bug, because a fault in that binary would
// otherwise count as finding every bug.
func planBuilds(o options, b builder, bugs []bug, r *report) map[string]func() (string, error) {
	build := func(simulator, name string, changed func() (map[string]string, error)) func() (string, error) {
		return sync.OnceValues(func() (string, error) {
			files, err := changed()
			if err != nil {
				return "", err
			}
			r.note("building %s", name)
			return b.build(simulator, name, files, o.overlay)
		})
	}
	binaries, combinations := map[string]func() (string, error){}, map[string]*combination{}
	for _, simulator := range []string{groupsSimulator, shardsSimulator} {
		all := &combination{root: b.root, files: map[string]*sourceFile{}}
		combinations[simulator] = all
		binaries[simulator] = build(simulator, path.Base(simulator), func() (map[string]string, error) { return all.changedFiles(), nil })
	}
	for _, with := range bugs {
		binaries[with.name] = build(with.simulator(), with.name, func() (map[string]string, error) { return with.apply(b.root) })
		if o.keep {
			continue
		}
		// A patch that cannot be added keeps its own build, which reports the error.
		if added, err := combinations[with.simulator()].add(&with); added && err == nil {
			binaries[with.name] = binaries[with.simulator()]
		}
	}
	return binaries
}

// detection describes a seed that has broken a rule.
type detection struct {
	Seed  uint64
	Check int    // the number of the rule; 0 if the simulator has caught a panic
	Name  string // the text of the rule
	Text  string
}

func (d *detection) rule() string {
	if d.Check == 0 {
		return d.Name
	}
	return "check " + strconv.Itoa(d.Check)
}

// crashError reports that the simulator has crashed, was killed or has timed out during a seed. The machine may be the
// cause, so this never counts as finding a bug.
type crashError struct {
	seed uint64
	why  string
}

func (e *crashError) Error() string { return fmt.Sprintf("seed %d has no verdict: %s", e.seed, e.why) }

// batchTimeout ends a batch in which a bug has made a run endless.
const batchTimeout = "2m"

// runSeeds runs seeds with a test binary, as the type simulate describes. If the binary is a combination, bugName selects
// its active bug.
func runSeeds(binary, bugName, dir string, from, to uint64) (*detection, error) {
	c := exec.Command(binary, "-test.run", "^TestSearchForTheFirstFailingSeed$", "-test.timeout", batchTimeout,
		"-sim.seek", strconv.FormatUint(from, 10), "-sim.runs", strconv.FormatUint(to-from, 10))
	var stderr bytes.Buffer
	c.Dir, c.Env, c.Stderr = dir, append(os.Environ(), "GOMAXPROCS=1", bugVariable+"="+bugName), &stderr
	out, err := c.Output()
	why, _, _ := strings.Cut(stderr.String(), "\n")
	return parseBatch(string(out), from, fmt.Sprintf("%v: %s", err, why))
}

// parseBatch reads the output of a batch that began at the seed from. exit describes how the process has ended.
func parseBatch(out string, from uint64, exit string) (*detection, error) {
	started := uint64(0)
	for line := range strings.Lines(out) {
		switch word, rest, _ := strings.Cut(strings.TrimSpace(line), " "); word {
		case "seed":
			started++
		case "found":
			var found detection
			if err := json.Unmarshal([]byte(rest), &found); err != nil {
				return nil, fmt.Errorf("the simulator printed the unexpected line %q: %w", line, err)
			}
			return &found, nil
		case "none":
			return nil, nil
		}
	}
	return nil, &crashError{seed: from + max(started, 1) - 1, why: exit}
}
