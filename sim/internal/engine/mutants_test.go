package engine

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

var simSeek = flag.Uint64("sim.seek", 0, "run -sim.runs seeds from this one until one fails (used by make mutants)")

// `make mutants` runs this test once for each planted bug. The test prints each seed before it runs, and finally the
// first failure.
func TestSearchForTheFirstFailingSeed(t *testing.T) {
	slowtest.Mark(t)
	if *simSeek == 0 {
		t.Skip("this is for make mutants")
	}
	for seed := *simSeek; seed < *simSeek+uint64(*simRuns); seed++ {
		fmt.Fprintln(os.Stdout, "seed", seed)
		if f := runSeedCatchingPanic(seed); f != nil {
			found, err := json.Marshal(map[string]any{"Seed": seed, "Check": f.Check, "Name": f.Name, "Text": f.Text})
			require.NoError(t, err)
			fmt.Fprintf(os.Stdout, "found %s\n", found)
			return
		}
	}
	fmt.Fprintln(os.Stdout, "none")
}

// runSeedCatchingPanic runs one seed, and reports a panic as a failure.
func runSeedCatchingPanic(seed uint64) (f *Failure) {
	defer func() {
		if what := recover(); what != nil {
			f = &Failure{Name: "the code does not panic", Text: fmt.Sprint(what)}
		}
	}()
	return Run(NewPlan(seed), RunOptions{}).Failure
}
