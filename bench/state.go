package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
)

// The name of a Python row is the KIND of bindings/state.py, and may end with "*10" for ten times as many objects.
var stateRows = []row{
	{name: "dataclass", title: "dataclasses"},
	{name: "dataclass+index", title: "dataclasses in two indexes"},
	{name: "dataclass*10", title: "dataclasses"},
	{name: "pydantic", title: "pydantic models"},
	{name: "ordinary", title: "ordinary objects"},
	{name: "subclass", title: "instances of a subclass"},
	{name: "attribute", title: "dataclasses with an attribute from `__post_init__`"},
	{name: "defaults", title: "ordinary objects with defaults in their class"},
	{name: "model", title: "structs in Go's `Model`"},
	{name: "servers", title: "dataclasses on three servers"},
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
	cells := [][]string{{"state", "snapshot", "state check", "restore", "(divided by)", "peak memory (÷ state)", "÷ " + releaseVersion}}
	costs := make(map[string]stateCost)
	for _, r := range rows {
		var cost, base stateCost
		var againstRelease string
		s, count, baseName := site{t, from, r.name}, t.objects, "`pickle`"
		switch kind, tenfold := strings.CutSuffix(r.name, "*10"); {
		case kind == "model":
			cost, err = measureModelState(count)
		case kind == "servers":
			cost, base, err = s.compareStateServers()
			baseName = releaseVersion
		case tenfold:
			count *= 10
			cost, err = s.measurePasses(kind, count)
			base, baseName = costs[kind], formatCount(float64(t.objects))
		default:
			cost, err = s.measurePasses(kind, count)
			base = stateCost{Snapshot: cost.Dump, Hash: cost.Dump, Restore: cost.Load}
			if err == nil {
				againstRelease, err = s.comparePasses(kind, max(count/20, 1))
			}
		}
		if err != nil {
			return cells, err
		}
		costs[r.name] = cost
		title := formatCount(float64(count)) + " " + r.title
		cells = append(cells, slices.Concat([]string{title}, cost.cells(base, baseName), []string{againstRelease}))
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

// comparePasses divides the times of a snapshot, a hash and a restore by those of the release. The two take short
// turns, because the speed of a machine drifts.
func (s site) comparePasses(kind string, count int) (string, error) {
	const turns = 9
	release, err := s.releaseCheckout()
	if err != nil {
		return "", err
	}
	var both [2]*process
	for i, side := range []site{s, {s.trial, release, s.system + "-release"}} {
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

func (s site) compareStateServers() (own, old stateCost, err error) {
	release, err := s.releaseCheckout()
	if err != nil {
		return own, old, err
	}
	if own, err = s.measureStateServers(); err != nil {
		return own, old, err
	}
	s.from, s.system = release, releaseVersion
	old, err = s.measureStateServers()
	return own, old, err
}

// measureStateServers returns the longest call during a state check as Hash, and the restart of a follower as Restore.
func (s site) measureStateServers() (cost stateCost, err error) {
	conf, err := s.newConfig(func(c *config.Config) { c.Checks.Interval, c.Snapshots.ReplayTime = 0, time.Hour })
	if err != nil {
		return cost, err
	}
	all := make(processes, len(conf.Members))
	start := func(i int) (err error) {
		all[i], err = s.spawnPython(s.serverName(conf.Members[i].ID), "bindings/state.py", "member", conf.Path(), fmt.Sprint(i+1))
		return err
	}
	if err := cmp.Or(start(0), start(1), start(2)); err != nil {
		return cost, err
	}
	for _, request := range [][]any{{"fill", s.objects}, {"follow", 2}, {"check"}, {"snapshot"}} {
		if err := all[0].ask(&cost, request...); err != nil {
			return cost, err
		}
	}
	if err := cmp.Or(all[0].finish(), start(0)); err != nil {
		return cost, err
	}
	err = all[0].ask(&cost, "ready")
	return cost, cmp.Or(err, all[0].finish(), all[2].finish(), all[1].finish())
}

type shopOrder struct {
	Number   int64
	Customer string
	Price    float64
	Paid     bool
	Note     string
}

type shopState struct{ Orders map[int64]shopOrder }

func measureModelState(count int) (cost stateCost, err error) {
	model := oarlock.ModelOf(&shopState{})
	machine := model.NewWith(func(s *shopState) {
		s.Orders = make(map[int64]shopOrder)
		for n := range int64(count) {
			s.Orders[n] = shopOrder{n, fmt.Sprint("customer ", n/10), float64(n) / 4, n%2 == 0, fmt.Sprint("order ", n)}
		}
	})
	began := time.Now()
	machine.(interface{ StateHash() uint64 }).StateHash()
	cost.Hash = time.Since(began).Seconds()

	began = time.Now()
	snapshot, err := machine.Snapshot()
	if err != nil {
		return cost, err
	}
	var data bytes.Buffer
	_, err = snapshot.WriteTo(&data)
	if err = errors.Join(err, snapshot.Close()); err != nil {
		return cost, err
	}
	cost.Snapshot = time.Since(began).Seconds()

	began = time.Now()
	err = model.New().Restore(&data)
	cost.Restore = time.Since(began).Seconds()
	return cost, err
}
