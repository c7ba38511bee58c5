package main

import (
	"strings"
	"testing"
)

func TestReadRatesAreRelativeToLinearizableReadsFromTheLeader(t *testing.T) {
	trial := &readTrial{rounds: defaultRounds, callers: []int{1, 256}, rates: map[string][]float64{}}
	for _, n := range trial.callers {
		for i, way := range readModes {
			trial.rates[readRateKey(way, n)] = []float64{100, float64(100 + 60*i), 1000}
		}
	}
	r := trial.report()
	if want := "| 256 | " + readModes[1].name + " | 160 | 1.60 | 100 | 1,000 |"; !strings.Contains(r.markdown, want) {
		t.Fatalf("want %q in\n%s", want, r.markdown)
	}
	if rows := strings.Count(r.text, "\n"); rows != 1+2*len(readModes) {
		t.Fatalf("%d lines: %s", rows, r.text)
	}

}
