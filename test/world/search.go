//go:build linux

package world

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// search runs consecutive seeds, and sums up their results.
type search struct {
	first          uint64
	count          uint64        // the number of seeds; 0 means no limit
	length         time.Duration // no seed starts after this time; 0 means no limit
	only           string        // the value of ONLY, for the commands that the summary prints
	stopsAtFailure bool
	workers        int
	run            func(ctx context.Context, seed uint64) result
	out            io.Writer
}

// progressEvery is the number of seeds between two lines about the progress of a search.
const progressEvery = 25

// do runs the seeds and prints the summary, also if ctx ends first. It reports whether the search was neither interrupted
// nor has found a failure.
func (s search) do(ctx context.Context) (passed bool) {
	fmt.Fprintf(s.out, "trying seeds from %d, %d at a time\n", s.first, s.workers)
	var mu sync.Mutex
	var workers sync.WaitGroup
	results := map[uint64]result{}
	began, next, failed := time.Now(), s.first, 0
	take := func() (seed uint64, ok bool) {
		mu.Lock()
		defer mu.Unlock()
		hasSeeds := s.count == 0 || next < s.first+s.count
		hasTime := s.length == 0 || time.Since(began) < s.length
		isStopped := ctx.Err() != nil || s.stopsAtFailure && failed > 0
		next++
		return next - 1, hasSeeds && hasTime && !isStopped
	}
	record := func(seed uint64, r result) {
		mu.Lock()
		defer mu.Unlock()
		results[seed] = r
		if r.Failure != nil {
			failed++
			fmt.Fprintf(s.out, "seed %d FAILED: %.600s\n", seed, strings.ReplaceAll(r.Failure.String(), "\n", " | "))
		}
		if len(results)%progressEvery == 0 {
			fmt.Fprintf(s.out, "so far: %d seeds, %d failed\n", len(results), failed)
		}
	}
	for range s.workers {
		workers.Go(func() {
			for seed, ok := take(); ok; seed, ok = take() {
				if r := s.run(ctx, seed); ctx.Err() == nil { // An interrupted run has no result.
					record(seed, r)
				}
			}
		})
	}
	workers.Wait()
	s.printTotals(results, failed, time.Since(began))
	s.printLate(results)
	s.printExceptions(results)
	s.printFailures(results)
	s.printRest(results, ctx.Err() != nil, time.Since(began))
	return failed == 0 && ctx.Err() == nil
}

func (s search) printTotals(results map[uint64]result, failed int, took time.Duration) {
	var total result
	for _, r := range results {
		total.Steps += r.Steps
		total.Commands += r.Commands
		total.Restores += r.Restores
		total.Writes += r.Writes
	}
	fmt.Fprintf(s.out, "\n%d seeds from %d in %v, %d failed: %d steps, %d commands, %d restores, %d acknowledged writes\n",
		len(results), s.first, took.Round(time.Second), failed, total.Steps, total.Commands, total.Restores, total.Writes)
}

// printLate counts the late commands, and names the first seed of each task.
func (s search) printLate(results map[uint64]result) {
	late, extended := 0, 0
	seedsOf := map[string][]uint64{}
	for seed, r := range results {
		late += len(r.Late)
		extended += r.Extended
		for _, task := range r.Late {
			seedsOf[task] = append(seedsOf[task], seed)
		}
	}
	fmt.Fprintf(s.out, "late: %d of the %d commands with a longer --timeout (%.1f%%)\n", late, extended, 100*float64(late)/float64(max(extended, 1)))
	for _, task := range slices.Sorted(maps.Keys(seedsOf)) {
		fmt.Fprintf(s.out, "  %s: %d, first in seed %d\n", task, len(seedsOf[task]), slices.Min(seedsOf[task]))
	}
}

// printExceptions counts the seeds that have needed each exception, and names the first.
func (s search) printExceptions(results map[uint64]result) {
	seedsOf := map[exception][]uint64{}
	for seed, r := range results {
		for _, e := range r.Exceptions {
			if !slices.Contains(seedsOf[e], seed) {
				seedsOf[e] = append(seedsOf[e], seed)
			}
		}
	}
	for _, e := range slices.Sorted(maps.Keys(seedsOf)) {
		fmt.Fprintf(s.out, "exception: %s: %d seeds, first %d\n", e, len(seedsOf[e]), slices.Min(seedsOf[e]))
	}
}

// printFailures lists the failures by rule, each with the command that repeats it.
func (s search) printFailures(results map[uint64]result) {
	linesOf := map[string][]string{}
	for _, seed := range slices.Sorted(maps.Keys(results)) {
		if f := results[seed].Failure; f != nil {
			line := fmt.Sprintf("  %s  # %s: %s\n", makeLong(s.only, fmt.Sprint("SEED=", seed)), f.Move, f.What)
			linesOf[f.Rule] = append(linesOf[f.Rule], line)
		}
	}
	for _, rule := range slices.Sorted(maps.Keys(linesOf)) {
		fmt.Fprintf(s.out, "rule %s: %d failed\n%s", rule, len(linesOf[rule]), strings.Join(linesOf[rule], ""))
	}
	if len(linesOf) > 0 {
		fmt.Fprintln(s.out, "To shorten a failed run, add STEPS=fewest.")
	}
}

// printRest says how to continue a search that has ended early. That begins at the first seed without a result, and so may
// repeat a few later ones.
func (s search) printRest(results map[uint64]result, interrupted bool, took time.Duration) {
	var done uint64
	for _, seed := range slices.Sorted(maps.Keys(results)) {
		if seed == s.first+done {
			done++
		}
	}
	from := fmt.Sprint("FROM=", s.first+done)
	if interrupted {
		fmt.Fprintln(s.out, "The run was interrupted.")
	}
	switch {
	case done < s.count:
		fmt.Fprintf(s.out, "To continue: %s\n", makeLong(s.only, from, fmt.Sprint("RUNS=", s.count-done)))
	case interrupted && s.count == 0:
		left := max(s.length-took, time.Second)
		fmt.Fprintf(s.out, "To continue: %s\n", makeLong(s.only, from, fmt.Sprintf("LONG=%.0fs", left.Seconds())))
	}
}

// makeLong returns the command line of a run with the given variables.
func makeLong(only string, variables ...string) string {
	line := "make long " + strings.Join(variables, " ")
	if only != "" {
		line += " ONLY=" + only
	}
	return line
}
