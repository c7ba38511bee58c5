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
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// scripts/world.sh sets the first six flags.
var (
	longFlag    = flag.Duration("world.long", 0, "try new seeds for this long")
	seedFlag    = flag.Uint64("world.seed", 0, "run this seed and print its steps; with -world.long, the first seed")
	stepsFlag   = flag.String("world.steps", "", "keep only the steps with these numbers, separated by commas; 0 keeps none")
	onlyFlag    = flag.String("world.only", "", "use only the moves with these names, separated by commas")
	verboseFlag = flag.Bool("world.verbose", false, "print the output of all processes too")
	bugFlag     = flag.Bool("world.bug", false, "a known bug is built in: neither repeat nor shorten runs")
	dirFlag     = flag.String("world.dir", "", "be the process of one run, with its files in this directory")
)

// The short run has shortSeeds seeds. Runs with and without faults alternate in blocks of faultyShortSeeds.
const shortSeeds, faultyShortSeeds = 17, 12

// Test is the entry point of the test. It starts the test binary as a subprocess for each run.
func Test(t *testing.T, command Command) {
	p, err := newPlan(*seedFlag, list(*onlyFlag))
	switch {
	case !virtual.Available():
		t.Skip("it needs its own build: sh scripts/world.sh")
	case err != nil:
		t.Fatal(err)
	case *stepsFlag != "" && (*seedFlag == 0 || *longFlag > 0):
		t.Fatal("STEPS selects steps of one run: set SEED too")
	case *dirFlag != "":
		virtual.Run(t, *seedFlag, *dirFlag, func(s *virtual.System) {
			if *verboseFlag {
				s.Log = os.Stdout
			}
			run(s, command, p, *seedFlag, func(n int) bool { return *stepsFlag == "" || slices.Contains(list(*stepsFlag), strconv.Itoa(n)) })
		})
	case *longFlag > 0:
		first, end := cmp.Or(*seedFlag, 1+trulyRandom()%1e12), time.Now().Add(*longFlag)
		fmt.Printf("trying seeds from %d for %v\n", first, *longFlag)
		search(t, first, 50, func(uint64) bool { return time.Now().Before(end) })
	case *seedFlag != 0:
		r, output := runProcess(t, *seedFlag, *stepsFlag)
		fmt.Print(output)
		if f := r.Failure; f != nil {
			t.Error(f)
		}
	default:
		search(t, 1, 4, func(seed uint64) bool { return seed <= shortSeeds })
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

// runMax is the real time after which a run counts as blocked. Most take a few seconds, but a busy machine can starve
// them. Package virtual ends a busy loop sooner.
const runMax = time.Hour

// runProcess runs one seed in a subprocess, and returns its result and output.
func runProcess(t *testing.T, seed uint64, steps string) (r result, output string) {
	parent := "/dev/shm" // Memory is faster. Errors include paths, so the path length must not vary.
	if info, err := os.Stat(parent); err != nil || !info.IsDir() {
		parent = "/tmp"
	}
	dir := fmt.Sprintf("%s/oarlock-world-%016x", parent, trulyRandom())
	require.NoError(t, os.Mkdir(dir, 0o700))
	defer func() { require.NoError(t, os.RemoveAll(dir)) }()
	ctx, cancel := context.WithTimeout(t.Context(), runMax)
	defer cancel()
	c := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+t.Name()+"$", "-world.dir="+dir, fmt.Sprint("-world.seed=", seed),
		"-world.steps="+steps, "-world.only="+*onlyFlag, fmt.Sprint("-world.verbose=", *verboseFlag))
	c.Env = append(slices.Clone(virtual.Environment), "OARLOCK_LOG="+os.Getenv("OARLOCK_LOG"))
	printed, err := c.CombinedOutput()
	_, line, _ := bytes.Cut(printed, []byte("\n"+resultPrefix))
	if err == nil {
		err = json.Unmarshal(line, &r)
	}
	if err != nil {
		r.Failure = &failure{Rule: ruleCrash, What: "the run has no result", Detail: err.Error()}
	}
	return r, string(printed)
}

// search runs consecutive seeds on all processors, until more returns false or a seed fails. To check determinism, it
// runs one seed in every repeatEvery twice, starting with the first.
func search(t *testing.T, first, repeatEvery uint64, more func(seed uint64) bool) {
	var mu sync.Mutex
	var total result
	var workers sync.WaitGroup
	seed := first
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for mu.Lock(); more(seed) && !t.Failed(); mu.Lock() {
				mine := seed
				seed++
				mu.Unlock()
				r, output := runProcess(t, mine, "")
				if (mine-first)%repeatEvery == 0 && !*bugFlag {
					requireRepeat(t, mine, output)
				}
				mu.Lock()
				total.add(r)
				f := r.Failure
				isNew := f != nil && !t.Failed()
				if f != nil {
					t.Fail()
					fmt.Printf("seed %d FAILED: %.300s\n", mine, strings.ReplaceAll(f.String(), "\n", " | "))
				}
				mu.Unlock()
				if isNew && !*bugFlag {
					shrink(t, mine, *f, output)
				}
			}
			mu.Unlock()
		})
	}
	workers.Wait()
	fmt.Printf("%d seeds: %d steps, %d commands, %d restores, %d acknowledged writes\n",
		seed-first, total.Steps, total.Commands, total.Restores, total.Writes)
}

func (r *result) add(other result) {
	r.Steps, r.Commands = r.Steps+other.Steps, r.Commands+other.Commands
	r.Restores, r.Writes = r.Restores+other.Restores, r.Writes+other.Writes
}

// requireRepeat runs a seed again, and requires the same output as in first. That output includes a digest of all writes.
func requireRepeat(t *testing.T, seed uint64, first string) {
	_, second := runProcess(t, seed, "")
	a, b := strings.Split(first, "\n"), strings.Split(second, "\n")
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			t.Errorf("seed %d does not repeat; docs/dev/world.md names the usual causes:\n%s\n%s", seed, a[i], b[i])
			return
		}
	}
}

// shrink removes steps from a failed run for as long as it still fails in the same way, and prints the shortest run.
func shrink(t *testing.T, seed uint64, f failure, output string) {
	var steps []string
	for n := 1; n <= stepsPerRun && strings.Contains(output, fmt.Sprintf(" step %d: ", n)); n++ {
		steps = append(steps, strconv.Itoa(n))
	}
	join := func(steps []string) string { return cmp.Or(strings.Join(steps, ","), "0") }
	fails := func(fewer []string) bool {
		r, printed := runProcess(t, seed, join(fewer))
		g := r.Failure
		if g == nil || g.What != f.What {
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
	only := ""
	if *onlyFlag != "" {
		only = " ONLY=" + *onlyFlag
	}
	fmt.Printf("%s\nTo repeat this run: make long SEED=%d STEPS=%s%s\n\n", output, seed, join(steps), only)
}
