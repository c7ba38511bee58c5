package main

import (
	"encoding/xml"
	"errors"
	"io"
	"strings"
	"testing"
)

// comparisonTable returns the table that compares oarlock with a baseline of 1000 and with peers of 100 and 200.
func comparisonTable(t *testing.T, lowerIsBetter bool, value float64) string {
	t.Helper()
	systems, err := selectSystems([]string{"limit", defaultLog, "etcd-raft", "dragonboat"})
	if err != nil {
		t.Fatal(err)
	}
	values := map[string]float64{"limit": 1000, defaultLog: value, "etcd-raft": 100, "dragonboat": 200}
	return comparisonReport(comparison{
		metric: "x", systems: systems, lowerIsBetter: lowerIsBetter, withBaseline: true, format: formatCount, rows: []row{{Name: "y", Values: values}},
	}).markdown
}

func TestRatiosCompareWithTheBestPeerAndTheBaseline(t *testing.T) {
	for lowerIsBetter, want := range map[bool]string{false: "| 1.50 | 0.30 |\n", true: "| 3.00 | 0.30 |\n"} {
		if table := comparisonTable(t, lowerIsBetter, 300); !strings.Contains(table, want) {
			t.Errorf("want %q in\n%s", want, table)
		}
	}
}

func TestUnmeasuredSystemHasNoRatio(t *testing.T) {
	if table := comparisonTable(t, false, 0); !strings.Contains(table, "| – | – |") {
		t.Error(table)
	}
}

func TestChartIsWellFormedAndHasEveryBar(t *testing.T) {
	c := chart{title: "a < b", series: []string{"one", "two & more"}, referenceValue: 1, referenceLabel: "limit", groups: []chartGroup{
		{"first", []chartBar{{0.5, "5"}, {2, "20"}}}, {"second", []chartBar{{1, "10"}, {}}},
	}}
	svg := c.svg()
	for d := xml.NewDecoder(strings.NewReader(svg)); ; {
		if _, err := d.Token(); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if bars := strings.Count(svg, "<rect"); bars != 2+3 {
		t.Errorf("%d rectangles:\n%s", bars, svg)
	}
}
