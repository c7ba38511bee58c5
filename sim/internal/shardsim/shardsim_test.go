package shardsim

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// The flags are those of package sim, so that `make long` and `make mutants` treat both alike.
var (
	simRuns        = flag.Uint64("sim.runs", 30, "number of seeds to run")
	simFrom        = flag.Uint64("sim.from", 1, "first seed to run")
	simSeed        = flag.Uint64("sim.seed", 0, "run only this seed and print its trace")
	simFailuresMax = flag.Int("sim.failures", 1, "stop after this many failures")
	simSeek        = flag.Uint64("sim.seek", 0, "run -sim.runs seeds from this one until one fails (used by make mutants)")
)

// coverageRunsMin is the number of runs that must reach every situation.
const coverageRunsMin = 1000

func TestMain(m *testing.M) {
	if os.Getenv("GOGC") == "" { // Runs create much garbage but keep little memory alive.
		debug.SetGCPercent(1000)
	}
	os.Exit(m.Run())
}

func TestNoSeedBreaksARule(t *testing.T) {
	if *simSeed != 0 {
		require.Nil(t, Run(*simSeed, os.Stdout).Failure)
		return
	}
	var (
		mu             sync.Mutex
		next           atomic.Uint64
		workers        sync.WaitGroup
		runs, failures int
		virtual        time.Duration
	)
	count := *simRuns
	if testing.Short() {
		count = min(count, 3)
	}
	seen := make(map[string]int)
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for k := next.Add(1) - 1; k < count; k = next.Add(1) - 1 {
				result := Run(*simFrom+k, nil)
				mu.Lock()
				runs, virtual = runs+1, virtual+result.Virtual
				for situation, n := range result.Seen {
					seen[situation] += n
				}
				if result.Failure != nil {
					t.Errorf("seed %d: %v\nfor its trace, run: make long RUN=shards SEED=%[1]d", *simFrom+k, result.Failure)
					failures++
					if failures >= *simFailuresMax {
						next.Store(count)
					}
				}
				mu.Unlock()
			}
		})
	}
	workers.Wait()
	t.Logf("%d runs with shards, %v of virtual time, %d failures", runs, virtual.Round(time.Second), failures)
	for _, situation := range Situations {
		t.Logf("%8d times %s", seen[situation], situation)
		if seen[situation] == 0 && runs >= coverageRunsMin {
			t.Errorf("missed: %s", situation)
		}
	}
}

func TestSameSeedProducesAnIdenticalTrace(t *testing.T) {
	slowtest.Mark(t)
	for seed := uint64(1); seed <= 4; seed++ {
		var one, two strings.Builder
		digest := Run(seed, &one).Digest
		Run(seed, &two)
		require.True(t, one.String() == two.String(), "seed %d produces two different traces", seed)
		require.Equal(t, digest, Run(seed, nil).Digest, "seed %d behaves differently without a trace", seed)
	}
}

// `make mutants` runs this test once for each planted bug. It prints each seed before it runs, and finally the first failure.
func TestSearchForTheFirstFailingSeed(t *testing.T) {
	slowtest.Mark(t)
	if *simSeek == 0 {
		t.Skip("this is for make mutants")
	}
	for seed := *simSeek; seed < *simSeek+*simRuns; seed++ {
		fmt.Fprintln(os.Stdout, "seed", seed)
		if f := Run(seed, nil).Failure; f != nil {
			found, err := json.Marshal(map[string]any{"Seed": seed, "Check": f.Check, "Name": f.Name, "Text": f.Text})
			require.NoError(t, err)
			fmt.Fprintf(os.Stdout, "found %s\n", found)
			return
		}
	}
	fmt.Fprintln(os.Stdout, "none")
}
