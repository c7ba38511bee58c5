package main

import (
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
)

// row holds one metric for each system.
type row struct {
	Name   string
	Values map[string]float64
}

// comparison is a table with a column for each system.
type comparison struct {
	metric        string // metric name, such as "operations a second"
	systems       []systemSpec
	lowerIsBetter bool
	withBaseline  bool // adds a column with the ratio to the baseline
	format        func(float64) string
	rows          []row
}

// best returns the best value among the competing systems, or 0 if none was measured.
func (c comparison) best(r row) (best float64) {
	for _, k := range c.systems {
		v := r.Values[k.name]
		if k.role == rolePeer && v > 0 && (best == 0 || c.lowerIsBetter == (v < best)) {
			best = v
		}
	}
	return best
}

// tabulate returns the header and the cells of the table.
func (c comparison) tabulate() (columns []string, cells [][]string) {
	columns = []string{c.metric}
	for _, k := range c.systems {
		columns = append(columns, k.title)
	}
	ratios := c.ratios()
	for _, t := range ratios {
		columns = append(columns, t.title)
	}
	for _, r := range c.rows {
		line := []string{r.Name}
		for _, k := range c.systems {
			cell := "–"
			if v, ok := r.Values[k.name]; ok {
				cell = c.format(v)
			}
			line = append(line, cell)
		}
		for _, t := range ratios {
			line = append(line, t.cell(r))
		}
		cells = append(cells, line)
	}
	return columns, cells
}

// ratioColumn is a column that divides the value of one oarlock system by a reference value.
type ratioColumn struct {
	title     string
	system    string
	reference func(row) float64
}

func (c comparison) hasSystem(f func(systemSpec) bool) bool { return slices.ContainsFunc(c.systems, f) }

func (c comparison) ratios() (all []ratioColumn) {
	named := func(name string) func(systemSpec) bool { return func(k systemSpec) bool { return k.name == name } }
	peers := c.hasSystem(func(k systemSpec) bool { return k.role == rolePeer })
	if peers && c.hasSystem(named(defaultLog)) {
		all = append(all, ratioColumn{findSystem(defaultLog).logName() + " ÷ best peer", defaultLog, c.best})
	}
	if peers && c.hasSystem(named(otherLog)) && !c.withBaseline {
		all = append(all, ratioColumn{findSystem(otherLog).logName() + " ÷ best peer", otherLog, c.best})
	}
	if c.withBaseline && c.hasSystem(named("limit")) && c.hasSystem(named(defaultLog)) {
		all = append(all, ratioColumn{
			findSystem(defaultLog).logName() + " ÷ limit", defaultLog,
			func(r row) float64 { return r.Values["limit"] },
		})
	}
	value := func(name string) func(row) float64 { return func(r row) float64 { return r.Values[name] } }
	if c.withBaseline && c.hasSystem(named(serverCallsName)) {
		all = append(all, ratioColumn{findSystem(defaultLog).logName() + " ÷ server.Propose", defaultLog, value(serverCallsName)})
	}
	if c.withBaseline && c.hasSystem(named(modelCallsName)) {
		all = append(all, ratioColumn{"Model ÷ " + findSystem(defaultLog).logName(), modelCallsName, value(defaultLog)})
	}
	return all
}

// cell formats the ratio, or a dash if either value was not measured.
func (t ratioColumn) cell(r row) string {
	value, reference := r.Values[t.system], t.reference(r)
	if value == 0 || reference == 0 {
		return "–"
	}
	return fmt.Sprintf("%.2f", value/reference)
}

// comparisonReport formats comparisons as plain text and as Markdown.
func comparisonReport(all ...comparison) (r report) {

	for _, c := range all {
		columns, cells := c.tabulate()
		r.text += textTable(columns, cells, 1) + "\n"
		r.markdown += markdownTable(columns, cells, 1) + "\n"
	}
	return r
}

func (k systemSpec) logName() string { return strings.TrimPrefix(k.name, "oarlock-") }

// describeVersions returns a sentence that lists the versions of the measured modules.
func describeVersions(systems []systemSpec) string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	var all []string
	for _, k := range systems {
		for _, path := range k.modules {
			if i := slices.IndexFunc(info.Deps, func(m *debug.Module) bool { return m.Path == path }); i >= 0 {
				all = append(all, path+" "+info.Deps[i].Version)
			}
		}
	}
	if len(all) == 0 {
		return ""
	}
	return "Versions: " + strings.Join(all, ", ") + "."
}
