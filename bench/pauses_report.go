package main

import (
	"fmt"
	"path/filepath"
	"slices"
)

// observation is what one event has cost.
type observation struct {
	period
	elections uint64
	peakBytes int64 // of any one server, since its start
}

// pauseColumn holds the results of one system.
type pauseColumn struct {
	system
	records int
	events  map[string]observation // by title
	starts  []float64              // the seconds until a restarted server was ready
	costs   pythonCosts
	broken  bool // an event could not be measured
}

// pauseBases has the system by which a table is divided, if both have the same number of records.
var pauseBases = map[string]string{goTable.name: goMap.name, goDisk.name: goMap.name, pythonTable.name: pythonDict.name}

// pauseFigure is a row of the table "pauses".
type pauseFigure struct {
	title   string
	format  func(float64) string
	of      func(pauseColumn) (value float64, measured bool)
	divided bool
}

var recordsFigure = pauseFigure{"records", formatCount, func(c pauseColumn) (float64, bool) { return float64(c.records), true }, false}

func pauseFigures(rows []row) []pauseFigure {
	figures := []pauseFigure{recordsFigure}
	for _, r := range rows {
		titles := []string{r.title}
		switch r.name {
		case "rollout":
			titles = rolloutEvents
		case "costs":
			continue
		}
		for _, title := range titles {
			figures = append(figures, pauseFigure{title, formatMillis, atEvent(title, func(o observation) float64 { return o.Longest }), true})
		}
		if r.name == "freeze" {
			pause := atEvent(r.title, func(o observation) float64 { return o.Pause })
			figures = append(figures, pauseFigure{"the same, until any write succeeds", formatMillis, pause, false})
		}
	}
	formatBytes := func(bytes float64) string { return formatMiB(int64(bytes)) }
	return append(figures,
		pauseFigure{"elections at the activation", formatCount, atEvent(activation, func(o observation) float64 { return float64(o.elections) }), false},
		pauseFigure{"failed calls in all events", formatCount, pauseColumn.failedCalls, false},
		pauseFigure{"start of a server", formatMillis, pauseColumn.startSeconds, true},
		pauseFigure{"peak memory", formatBytes, peakWithout(nil), true},
		pauseFigure{"the same, before the rollout", formatBytes, peakWithout(rolloutEvents), true},
	)
}

func atEvent(title string, figure func(observation) float64) func(pauseColumn) (float64, bool) {
	return func(c pauseColumn) (float64, bool) {
		o, measured := c.events[title]
		return figure(o), measured
	}
}

func peakWithout(events []string) func(pauseColumn) (float64, bool) {
	return func(c pauseColumn) (peak float64, measured bool) {
		for title, o := range c.events {
			if !slices.Contains(events, title) {
				peak = max(peak, float64(o.peakBytes))
			}
		}
		return peak, peak > 0 && !c.broken
	}
}

func (c pauseColumn) failedCalls() (sum float64, measured bool) {
	for _, o := range c.events {
		sum += float64(o.Failed)
	}
	return sum, !c.broken
}

func (c pauseColumn) startSeconds() (float64, bool) {
	if len(c.starts) == 0 {
		return 0, false
	}
	return median(c.starts), true
}

func pauseCells(figures []pauseFigure, columns []pauseColumn) [][]string {
	cells := [][]string{{""}}
	for _, c := range columns {
		cells[0] = append(cells[0], c.title)
	}
	for _, figure := range figures {
		line := []string{figure.title}
		for _, c := range columns {
			line = append(line, figure.cell(c, columns))
		}
		cells = append(cells, line)
	}
	return cells
}

func (f pauseFigure) cell(c pauseColumn, all []pauseColumn) string {
	value, measured := f.of(c)
	if !measured && c.broken {
		return "not measured"
	}
	if !measured {
		return ""
	}
	for _, other := range all {
		if base, known := f.of(other); known && f.divided && other.name == pauseBases[c.name] && other.records == c.records {
			return f.format(value) + formatRatio(value, base)
		}
	}
	return f.format(value)
}

func (o observation) String() string {
	return fmt.Sprintf("%d calls, %d failed, longest %s, pause %s, median read %s and write %s, %d elections, %s", o.Calls, o.Failed,
		formatMillis(o.Longest), formatMillis(o.Pause), formatMillis(o.Read), formatMillis(o.Write), o.elections, formatMiB(o.peakBytes))
}

const (
	pythonPage = "docs/python/tables.md"
	// costsSection is the section of pythonPage that the table "pauses" writes.
	costsSection = "costs"
)

// pythonCosts has the commands a second of three servers, and the processor seconds of a replica without a server.
type pythonCosts struct{ Rate, Restore, Command, Loop float64 }

func (t *trial) reportPythonCosts(all []pauseColumn) error {
	columns := slices.DeleteFunc(slices.Clone(all), func(c pauseColumn) bool { return c.costs.Rate == 0 })
	if len(columns) == 0 {
		return nil
	}
	figure := func(title string, format func(float64) string, of func(pythonCosts) float64) pauseFigure {
		return pauseFigure{title, format, func(c pauseColumn) (float64, bool) { return of(c.costs), true }, true}
	}
	formatMicros := func(seconds float64) string { return fmt.Sprintf("%.1f µs", 1e6*seconds) }
	cells := pauseCells([]pauseFigure{
		recordsFigure,
		figure("commands a second, 256 in flight", formatCount, func(c pythonCosts) float64 { return c.Rate }),
		figure("a command", formatMicros, func(c pythonCosts) float64 { return c.Command }),
		figure("a loop over all records", formatMillis, func(c pythonCosts) float64 { return c.Loop }),
		figure("a restore", formatMillis, func(c pythonCosts) float64 { return c.Restore }),
	}, columns)
	fmt.Println(textTable(cells))
	if !t.write || t.ctx.Err() != nil {
		return nil
	}
	return rewriteSection(filepath.Join(t.own.root, pythonPage), costsSection, markdownTable(cells))
}
