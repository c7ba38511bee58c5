package main

import (
	"errors"
	"flag"
	"fmt"
	"math"
	"strconv"
	"time"
)

// checksBenchmark measures what the state checks cost a cluster with a large state.
func checksBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	state := f.Int("state", 100, "size of the state, in MiB")
	rounds := f.Int("rounds", 8, "number of rounds, each with two new clusters")
	seconds := f.Float64("seconds", 12.5, "time for which each cluster runs in a round, in seconds")
	return func(e *environment) (report, error) {
		if *state < 1 || *rounds < 2 || *seconds <= 0 {
			return report{}, fmt.Errorf("-state (%d) and -seconds (%g) must be positive, and -rounds (%d) at least 2", *state, *seconds, *rounds)
		}
		return checksTrial{env: e, stateBytes: *state << 20, rounds: *rounds, during: time.Duration(*seconds * float64(time.Second))}.run()
	}
}

type checksTrial struct {
	env                *environment
	stateBytes, rounds int
	during             time.Duration
}

func (t checksTrial) run() (report, error) {
	var onRates, offRates, ratios []float64
	var hashes int64
	var ran time.Duration
	for round := range t.rounds {
		on := &turnProcess{command: tableCommand, args: []string{strconv.Itoa(t.stateBytes), "on"}}
		off := &turnProcess{command: tableCommand, args: []string{strconv.Itoa(t.stateBytes), "off"}}
		pair := []*turnProcess{on, off}
		if err := runInTurns(t.env.dir, func() bool { return on.ran >= t.during }, pair[round%2], pair[1-round%2]); err != nil {
			return report{}, err
		}
		onRates, offRates, ratios = append(onRates, on.rate()), append(offRates, off.rate()), append(ratios, on.rate()/off.rate())
		hashes, ran = hashes+on.counts.Hashes-on.warm.Hashes, ran+on.ran
		t.env.logf("  round %d/%d  on %s/s, off %s/s, ratio %.3f\n", round+1, t.rounds, formatCount(on.rate()), formatCount(off.rate()), ratios[round])
	}
	if hashes == 0 {
		return report{}, errors.New("no state check was made during the runs: raise -seconds")
	}
	ratio, standardError := meanAndError(ratios)
	columns := []string{"state", "writes/s with checks", "without", "ratio", "standard error", "seconds per hash"}
	rows := [][]string{{
		formatWholeMiB(float64(t.stateBytes)), formatCount(median(onRates)), formatCount(median(offRates)),
		fmt.Sprintf("%.3f", ratio), fmt.Sprintf("%.3f", standardError), fmt.Sprintf("%.1f", ran.Seconds()/float64(hashes)),
	}}
	return report{text: textTable(columns, rows, 1), markdown: markdownTable(columns, rows, 1)}, nil
}

// meanAndError returns the mean of at least two values, and its standard error.
func meanAndError(values []float64) (mean, standardError float64) {
	n, squares := float64(len(values)), 0.0
	for _, v := range values {
		mean += v / n
	}
	for _, v := range values {
		squares += (v - mean) * (v - mean)
	}
	return mean, math.Sqrt(squares / (n - 1) / n)
}
