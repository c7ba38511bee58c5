package main

import (
	"cmp"
	"fmt"
	"strings"
)

// The name of a row is the KIND of bindings/state.py, and may end with "*10" for ten times as many objects.
var stateRows = []row{
	{name: "dataclass", title: "dataclasses"},
	{name: "dataclass+index", title: "dataclasses in two indexes"},
	{name: "dataclass*10", title: "dataclasses"},
	{name: "pydantic", title: "pydantic models"},
	{name: "ordinary", title: "ordinary objects"},
	{name: "subclass", title: "instances of a subclass"},
	{name: "attribute", title: "dataclasses with an attribute from `__post_init__`"},
	{name: "defaults", title: "ordinary objects with defaults in their class"},
}

// stateCost has times in seconds. Dump and Load are those of pickle.
type stateCost struct {
	Snapshot, Hash, Restore, Dump, Load float64
	StateBytes, PeakBytes               int64
}

// cells leaves out what was not measured.
func (c stateCost) cells(base stateCost, baseName string) []string {
	cells := make([]string, 5)
	for i, pair := range [][2]float64{{c.Snapshot, base.Snapshot}, {c.Hash, base.Hash}, {c.Restore, base.Restore}} {
		if pair[0] > 0 {
			cells[i] = fmt.Sprintf("%.3f s", pair[0])
		}
		if pair[1] > 0 {
			cells[i] += fmt.Sprintf(" (%.2f)", pair[0]/pair[1])
			cells[3] = baseName
		}
	}
	if c.StateBytes > 0 {
		cells[4] = formatMemory(c.PeakBytes, c.StateBytes)
	}
	return cells
}

func measureState(t *trial, from *checkout) ([][]string, error) {
	rows, err := choose("row", stateRows, t.rows)
	if err != nil {
		return nil, err
	}
	cells := [][]string{{"state", "snapshot", "state check", "restore", "(divided by)", "peak memory (÷ state)"}}
	if t.before != nil {
		cells[0] = append(cells[0], "÷ before")
	}
	costs := make(map[string]stateCost)
	for _, r := range rows {
		s, count := site{t, from, r.name}, t.objects
		kind, tenfold := strings.CutSuffix(r.name, "*10")
		if tenfold {
			count *= 10
		}
		cost, err := s.measurePasses(kind, count)
		if err != nil {
			return cells, err
		}
		costs[r.name] = cost
		base, baseName := stateCost{Snapshot: cost.Dump, Hash: cost.Dump, Restore: cost.Load}, "`pickle`"
		if tenfold {
			base, baseName = costs[kind], formatCount(float64(t.objects))
		}
		line := append([]string{formatCount(float64(count)) + " " + r.title}, cost.cells(base, baseName)...)
		if t.before != nil && !tenfold {
			ratios, err := s.comparePasses(kind, max(count/20, 1))
			if err != nil {
				return cells, err
			}
			line = append(line, ratios)
		}
		cells = append(cells, line)
	}
	return cells, nil
}

func (s site) measurePasses(kind string, count int) (cost stateCost, err error) {
	p, err := s.spawnPython(s.system, "bindings/state.py", "passes", kind, fmt.Sprint(count))
	if err != nil {
		return cost, err
	}
	if err := p.ask(&cost); err != nil {
		return cost, err
	}
	return cost, p.finish()
}

// comparePasses divides the times of a snapshot, a hash and a restore by those of the other build. The two take short
// turns, because the speed of a machine drifts.
func (s site) comparePasses(kind string, count int) (_ string, err error) {
	const turns = 9
	var both [2]*process
	for i, side := range s.pairedSites() {
		if both[i], err = side.spawnPython(side.system+"-turns", "bindings/state.py", "turns", kind, fmt.Sprint(count)); err != nil {
			return "", err
		}
	}
	var snapshots, hashes, restores []float64
	for range turns {
		var own, old stateCost
		if err := cmp.Or(both[0].ask(&own, "turn"), both[1].ask(&old, "turn")); err != nil {
			return "", err
		}
		snapshots = append(snapshots, own.Snapshot/old.Snapshot)
		hashes = append(hashes, own.Hash/old.Hash)
		restores = append(restores, own.Restore/old.Restore)
	}
	ratios := fmt.Sprintf("%.2f, %.2f, %.2f", median(snapshots), median(hashes), median(restores))
	return ratios, cmp.Or(both[0].finish(), both[1].finish())
}
