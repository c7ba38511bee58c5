package engine

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

var (
	simRuns        = flag.Int("sim.runs", 0, "number of seeds to run (0 selects the default)")
	simFrom        = flag.Uint64("sim.from", 1, "first seed to run")
	simSeed        = flag.Uint64("sim.seed", 0, "run only this seed and print its trace")
	simFailuresMax = flag.Int("sim.failures", 1, "stop after this many failures")
)

// Runs create much garbage but keep little memory alive. GOGC=400 makes them about a quarter faster.
func TestMain(m *testing.M) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400)
	}
	os.Exit(m.Run())
}

// progressLineWidth is the fixed width of a progress line, so that each line overwrites the previous one.
const progressLineWidth = 190

// defaultRuns is the number of seeds that go test runs.
const defaultRuns = 300

func TestNoSeedBreaksARule(t *testing.T) {
	if *simSeed != 0 {
		runSingleSeed(t, *simSeed)
		return
	}
	m := Many{From: *simFrom, Runs: defaultRuns, Workers: runtime.GOMAXPROCS(0), FailuresMax: *simFailuresMax, Now: time.Now}
	if testing.Short() {
		m.Runs = defaultRuns / 20
	}
	if *simRuns > 0 {
		m.Runs = *simRuns
		m.Progress = func(_ int, totals *Totals) {
			fmt.Fprintf(os.Stderr, "\r%-*.*s", progressLineWidth, progressLineWidth, totals.Progress(m.Runs))
		}
	}
	totals := m.Run()
	if *simRuns > 0 {
		fmt.Fprintln(os.Stderr)
		totals.Report(os.Stderr)
	}
	t.Log(totals.Line())
	if len(totals.Failures) == 0 && totals.Runs >= CoverageRunsMin {
		totals.CoverageTargets(func(reached bool, aim string) {
			if !reached {
				t.Errorf("missed: %s", aim)
			}
		})
	}
	for _, seed := range totals.Failures {
		reportFailure(t, seed)
	}
}

// reportFailure shrinks a failed seed and writes its trace to a file.
func reportFailure(t *testing.T, seed uint64) {
	plan := NewPlan(seed)
	r := Run(plan, RunOptions{})
	if r.Failure == nil {
		t.Errorf("seed %d failed once and passed when repeated: the simulation is not deterministic", seed)
		return
	}
	t.Errorf("seed %d: %v", seed, r.Failure)
	small, _ := Shrink(plan, r, 300)
	r = Run(small, RunOptions{Story: true})
	file := fmt.Sprintf("%s/oarlock-sim-%d.txt", os.TempDir(), seed)
	if err := os.WriteFile(file, []byte(r.Story), 0o600); err != nil {
		t.Error(err)
	}
	t.Logf("shrunk: %v\n%v\nits trace is in %s; to print the trace of the original plan, run: make long RUN=sim SEED=%d", r.Failure, small, file, seed)
}

func runSingleSeed(t *testing.T, seed uint64) {
	plan := NewPlan(seed)
	r := Run(plan, RunOptions{Story: true})
	fmt.Fprint(os.Stdout, r.Story)
	if r.Failure != nil {
		t.Logf("%v of virtual time, %d events, %d calls, %d of %d faults, digest %016x", r.Virtual, r.Steps, r.Calls, r.Faults, len(plan.Faults), r.Digest)
		reportFailure(t, seed)
		return
	}
	t.Log(r.Verdict(plan))
}

func TestVerdictCountsPlannedAndInjectedFaults(t *testing.T) {
	slowtest.Mark(t)
	plan := NewPlan(17)
	r := Run(plan, RunOptions{SkipHistories: true})
	require.Less(t, r.Faults, len(plan.Faults))
	verdict := r.Verdict(plan)
	require.Contains(t, verdict, "seed 17 broke no rule")
	require.Contains(t, verdict, fmt.Sprintf("%d faults planned, of which %d occurred", len(plan.Faults), r.Faults))
	require.Contains(t, verdict, "docs/build/tests.md")
}

func TestReportOfFewRunsDoesNotTreatMissedCoverageAsFailure(t *testing.T) {
	var said strings.Builder
	(&Totals{Runs: 200}).Report(&said)
	require.Regexp(t, `200 runs missed \d+ of them, which is not a failure`, said.String())
}

func TestSameSeedProducesAnIdenticalTrace(t *testing.T) {
	slowtest.Mark(t)
	for seed := uint64(1); seed <= 12; seed++ {
		one, two := Run(NewPlan(seed), RunOptions{Story: true}), Run(NewPlan(seed), RunOptions{Story: true})
		require.Equal(t, one.Digest, two.Digest, "seed %d", seed)
		require.True(t, one.Story == two.Story, "seed %d produces two different traces", seed)
		quiet := Run(NewPlan(seed), RunOptions{})
		require.Equal(t, one.Digest, quiet.Digest, "seed %d behaves differently without a trace", seed)
	}
}
