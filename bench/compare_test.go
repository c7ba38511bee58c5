package main

import (
	"encoding/xml"
	"errors"
	"io"
	"strings"
	"testing"
)

// judged compares ours with two peers, of which the second has twice as much.
func judged(t *testing.T, less bool, ours, limit float64) (string, []aim) {
	t.Helper()
	systems, err := chosenKinds([]string{"limit", defaultLog, "etcd-raft", "dragonboat"})
	if err != nil {
		t.Fatal(err)
	}
	c := comparison{what: "x", systems: systems, less: less, ruled: true, show: count, rows: []row{{
		Name: "y", Values: map[string]float64{"limit": limit, defaultLog: ours, "etcd-raft": 100, "dragonboat": 200}, PeerAim: 1.5, RulerAim: 0.5,
	}}}
	r := compared(c)
	return r.markdown, r.aims
}

func TestOursIsJudgedBesideTheBestPeerAndTheLimit(t *testing.T) {
	page, aims := judged(t, false, 300, 1000)
	if len(aims) != 2 || !aims[0].met || aims[1].met || !strings.Contains(page, "| 1.50 (aim ≥ 1.5) | **0.30 missed** (aim ≥ 0.5) |") {
		t.Errorf("%+v\n%s", aims, page)
	}
	page, aims = judged(t, true, 300, 1000) // of times the shortest is the best
	if len(aims) != 2 || aims[0].met || !aims[1].met || !strings.Contains(page, "| **3.00 missed** (aim ≤ 1.5) | 0.30 (aim ≤ 0.5) |") {
		t.Errorf("%+v\n%s", aims, page)
	}
}

func TestMissingSystemLeavesNoRatio(t *testing.T) {
	if page, aims := judged(t, false, 0, 1000); len(aims) != 0 || !strings.Contains(page, "| – | – |") {
		t.Errorf("%+v\n%s", aims, page)
	}
}

func TestChartIsWellFormedAndHasEveryBar(t *testing.T) {
	c := chart{title: "a < b", series: []string{"one", "two & more"}, unit: 1, unitIs: "limit", groups: []chartGroup{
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
