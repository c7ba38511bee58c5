//go:build linux

package world

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// This file decides what to run, and starts a process for each run.

// scripts/world.sh sets the first seven flags.
var (
	longFlag    = flag.Duration("world.long", 0, "start new seeds for at most this long")
	seedFlag    = flag.Uint64("world.seed", 0, "run this seed and print its steps; in a long run, the first seed")
	stepsFlag   = flag.String("world.steps", "", "keep only these steps: numbers with commas, 0 for none, or \"fewest\" that fail")
	onlyFlag    = flag.String("world.only", "", "use only the moves with these names, separated by commas")
	verboseFlag = flag.Bool("world.verbose", false, "print the output of all processes too")
	bugFlag     = flag.Bool("world.bug", false, "a planted bug is built in: repeat no run, and stop at the first failure")
	scenesFlag  = flag.Bool("world.scenes", false, "run only the scenes")
	dirFlag     = flag.String("world.dir", "", "be the process of one run, with its files in this directory")
)

// runsVariable has the number of seeds of a long run. scripts/long.sh sets it.
const runsVariable = "OARLOCK_RUNS"

// The short run has shortSeeds seeds. Runs with and without faults alternate in blocks of faultyShortSeeds.
const shortSeeds, faultyShortSeeds = 17, 12

// Test is the entry point of the test. It starts the test binary as a subprocess for each run.
func Test(t *testing.T, command Command) {
	if !virtual.Available() {
		t.Skip("it needs its own build: sh scripts/world.sh")
	}
	p, err := newPlan(*seedFlag, list(*onlyFlag))
	require.NoError(t, err)
	if *dirFlag != "" {
		virtual.Run(t, *seedFlag, *dirFlag, func(s *virtual.System) {
			if *verboseFlag {
				s.Log = os.Stdout
			}
			run(s, command, p, *seedFlag, func(n int) bool { return *stepsFlag == "" || slices.Contains(list(*stepsFlag), strconv.Itoa(n)) })
		})
		return
	}
	count, err := strconv.ParseUint(cmp.Or(os.Getenv(runsVariable), "0"), 10, 64)
	require.NoError(t, err, runsVariable)
	ctx, stop := signal.NotifyContext(t.Context(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	switch isLong := count > 0 || *longFlag > 0; {
	case *stepsFlag != "" && (*seedFlag == 0 || isLong):
		t.Fatal("STEPS selects steps of one run: set SEED too")
	case *scenesFlag:
		runScenes(ctx, t)
	case isLong:
		runSeeds(ctx, t, search{first: cmp.Or(*seedFlag, 1+trulyRandom()%1e12), count: count, length: *longFlag}, 50)
	case *seedFlag != 0:
		runSeed(ctx, t, *seedFlag)
	default:
		runSeeds(ctx, t, search{first: 1, count: shortSeeds}, 4)
		runScenes(ctx, t)
	}
}

// trulyRandom returns a number from crypto/rand. In this build, math/rand gives the same numbers at every start.
func trulyRandom() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // It never fails.
	return binary.BigEndian.Uint64(b[:])
}

func list(commas string) []string {
	return strings.FieldsFunc(commas, func(r rune) bool { return r == ',' })
}

// runSeeds does a search on all processors. To check determinism, it runs one seed in every repeatEvery twice, starting with
// the first.
func runSeeds(ctx context.Context, t *testing.T, s search, repeatEvery uint64) {
	s.only, s.stopsAtFailure = *onlyFlag, *bugFlag
	s.workers, s.out = runtime.GOMAXPROCS(0), os.Stdout
	s.run = func(ctx context.Context, seed uint64) result {
		r, output := runProcess(ctx, t, seed, s.only, "")
		if (seed-s.first)%repeatEvery == 0 && !*bugFlag && r.Failure == nil {
			_, again := runProcess(ctx, t, seed, s.only, "")
			r.Failure = compareRuns(output, again)
		}
		return r
	}
	if !s.do(ctx) {
		t.Fail()
	}
}

// runScenes runs each scene once.
func runScenes(ctx context.Context, t *testing.T) {
	for _, s := range scenes {
		r, _ := runProcess(ctx, t, 1, s.name, "")
		if ctx.Err() != nil {
			t.Fatal("the run was interrupted")
		}
		if err := s.judge(r); err != nil {
			t.Errorf("scene %s: %v\nTo repeat it: %s", s.name, err, makeLong(s.name, "SEED=1"))
		}
	}
}

// compareRuns returns a failure if two runs of a seed have different outputs. Each includes a digest of all writes.
func compareRuns(first, second string) *failure {
	a, b := strings.Split(first, "\n"), strings.Split(second, "\n")
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return &failure{Move: "end", Rule: ruleHarness, What: "the seed does not repeat (see docs/dev/testing.md)", Detail: a[i] + "\n" + b[i]}
		}
	}
	return nil
}

// runSeed runs one seed, and prints its steps.
func runSeed(ctx context.Context, t *testing.T, seed uint64) {
	steps, shrinks := *stepsFlag, *stepsFlag == "fewest"
	if shrinks {
		steps = ""
	}
	r, output := runProcess(ctx, t, seed, *onlyFlag, steps)
	if shrinks && r.Failure != nil {
		steps, output = shrink(ctx, t, seed, *r.Failure, output)
		output += fmt.Sprintf("To repeat this run: %s STEPS=%s\n", makeLong(*onlyFlag, fmt.Sprint("SEED=", seed)), steps)
	}
	fmt.Print(output)
	if ctx.Err() != nil {
		t.Error("the run was interrupted")
	} else if r.Failure != nil {
		t.Error(r.Failure)
	}
}

// runMax is the real time after which a run counts as blocked. Most take a few seconds, but a busy machine can starve
// them. Package virtual ends a busy loop sooner.
const runMax = time.Hour

var panicLine = regexp.MustCompile(`(?m)^(panic|fatal error): .*`)

// runProcess runs one seed in a subprocess, and returns its result and output.
func runProcess(ctx context.Context, t *testing.T, seed uint64, only, steps string) (r result, output string) {
	parent := "/dev/shm" // Memory is faster. Errors include paths, so the path length must not vary.
	if info, err := os.Stat(parent); err != nil || !info.IsDir() {
		parent = "/tmp"
	}
	dir := fmt.Sprintf("%s/oarlock-world-%016x", parent, trulyRandom())
	if err := os.Mkdir(dir, 0o700); err != nil {
		r.Failure = &failure{Move: "start", Rule: ruleHarness, What: "the run has no directory", Detail: err.Error()}
		return r, ""
	}
	ctx, cancel := context.WithTimeout(ctx, runMax)
	defer cancel()
	c := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+t.Name()+"$", "-world.dir="+dir, fmt.Sprint("-world.seed=", seed),
		"-world.steps="+steps, "-world.only="+only, fmt.Sprint("-world.verbose=", *verboseFlag))
	c.Env = append(slices.Clone(virtual.Environment), "OARLOCK_LOG="+os.Getenv("OARLOCK_LOG"))
	// A Ctrl-C must reach only this process. If it ended the run first, that would look like a crash.
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	printed, err := c.CombinedOutput()
	_, line, _ := bytes.Cut(printed, []byte("\n"+resultPrefix))
	if err == nil {
		err = json.Unmarshal(line, &r)
	}
	if err != nil {
		r.Failure = &failure{Move: "process", Rule: ruleCrash, What: "the run has no result", Detail: fmt.Sprintf("%v %s", err, panicLine.Find(printed))}
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Error(err)
	}
	return r, string(printed)
}

// shrink removes steps from a failed run for as long as it still fails in the same way. It returns the steps and the output
// of the shortest run.
func shrink(ctx context.Context, t *testing.T, seed uint64, f failure, output string) (fewest, shortest string) {
	var steps []string
	for n := 1; n <= stepsPerRun && strings.Contains(output, fmt.Sprintf(" step %d: ", n)); n++ {
		steps = append(steps, strconv.Itoa(n))
	}
	join := func(steps []string) string { return cmp.Or(strings.Join(steps, ","), "0") }
	fails := func(fewer []string) bool {
		r, printed := runProcess(ctx, t, seed, *onlyFlag, join(fewer))
		g := r.Failure
		if g == nil || g.What != f.What || ctx.Err() != nil {
			return false
		}
		steps, output = fewer, printed
		return true
	}
	for before := len(steps) + 1; len(steps) < before; {
		if before = len(steps); before > 2 && fails(steps[before-1:]) {
			break
		}
		for _, step := range steps {
			fails(without(steps, step))
		}
	}
	return join(steps), output
}
