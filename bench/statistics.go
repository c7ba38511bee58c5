package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
)

func median[T cmp.Ordered](values []T) T { return slices.Sorted(slices.Values(values))[len(values)/2] }

// figure returns the calls per second.
func (t turn) figure() float64 { return float64(t.Calls) / t.Seconds }

// cpuMicros returns the CPU time of one call.
func (t turn) cpuMicros() float64 { return t.cpu.Seconds() * 1e6 / float64(t.AllCalls) }

// total joins turns. Unlike a median, its figure includes the stalls that only a few turns have.
func total(turns []turn) (sum turn) {
	for _, t := range turns {
		sum.Calls += t.Calls
		sum.Seconds += t.Seconds
		sum.AllCalls += t.AllCalls
		sum.add(1, t.work)
		sum.cpu += t.cpu
		sum.Retries += t.Retries
	}
	return sum
}

// roundsMin is the fewest values that give an interval.
const roundsMin = 6

// estimate is a median with its 95% confidence interval. With fewer than roundsMin values, low and high are 0.
type estimate struct{ median, low, high float64 }

// estimateMedian assumes no distribution: the number of values below the true median is binomial, as in the sign test.
func estimateMedian(ratios []float64) estimate {
	sorted, n := slices.Sorted(slices.Values(ratios)), len(ratios)
	e := estimate{median: math.Sqrt(sorted[(n-1)/2] * sorted[n/2])}
	logChance := -float64(n) * math.Ln2 // that exactly k values are below it
	for k, atMost := 0, math.Exp(logChance); atMost <= 0.025; k++ {
		e.low, e.high = sorted[k], sorted[n-1-k]
		logChance += math.Log(float64(n-k) / float64(k+1))
		atMost += math.Exp(logChance)
	}
	return e
}

func (e estimate) String() string {
	if e.high == 0 {
		return fmt.Sprintf("%.2f (too few rounds)", e.median)
	}
	return fmt.Sprintf("%.2f (%.2f–%.2f)", e.median, e.low, e.high)
}

// compare divides the turns of each round. Of several systems, it takes the one that gives the least favourable median.
// Taking the best turn of each round instead would count noise as speed.
func (r result) compare(q ratio) (worst estimate) {
	figure, lowerIsBetter := turn.figure, q.kind == ofCPUTime
	if q.kind == ofCPUTime {
		figure = turn.cpuMicros
	}
	for _, other := range q.to {
		var ratios []float64
		for round, t := range r.turns[other] {
			ratios = append(ratios, figure(r.turns[q.of][round])/figure(t))
		}
		if ratios == nil {
			continue
		}
		if e := estimateMedian(ratios); worst.median == 0 || (e.median > worst.median) == lowerIsBetter {
			worst = e
		}
	}
	return worst
}

// compareMemory requires peakBytes.
func (r result) compareMemory(q ratio) float64 {
	return float64(r.peakBytes[q.of]) / float64(r.peakBytes[q.to[0]])
}

// series holds the figure of each round for one system, or for two builds.
type series [][]float64

func seriesHeading(title string, sites []site) []string {
	heading := []string{title}
	for _, s := range sites {
		heading = append(heading, s.system)
	}
	if len(sites) == 2 {
		heading = append(heading, "÷ before")
	}
	return heading
}

// cells returns the median of each system, and the median of the rounds' ratios.
func (s series) cells(title string, format func(float64) string) []string {
	cells := []string{title}
	for _, figures := range s {
		cells = append(cells, format(median(figures)))
	}
	if len(s) < 2 {
		return cells
	}
	var ratios []float64
	for round, own := range s[0] {
		ratios = append(ratios, own/s[1][round])
	}
	if len(ratios) == 1 {
		return append(cells, fmt.Sprintf("%.2f", ratios[0]))
	}
	return append(cells, estimateMedian(ratios).String())
}

// ratioCell returns the text of a ratio's column.
func (r result) ratioCell(q ratio) string {
	if q.omit != "" && q.omit == r.name {
		return ""
	}
	return r.compare(q).String()
}
