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
	what    string // metric name, such as "operations a second"
	systems []kind
	less    bool
	ruled   bool // adds a column with the ratio to the baseline
	show    func(float64) string
	rows    []row
}

// best returns the best value among the peers, or 0 if no peer was measured.
func (c comparison) best(r row) (best float64) {
	for _, k := range c.systems {
		v := r.Values[k.name]
		if k.role == peer && v > 0 && (best == 0 || c.less == (v < best)) {
			best = v
		}
	}
	return best
}

// lay returns the header and the cells of the table.
func (c comparison) lay() (columns []string, cells [][]string) {
	columns = []string{c.what}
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
				cell = c.show(v)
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

// against is a column that divides the value of one oarlock system by a reference value.
type against struct {
	title  string
	system string
	of     func(row) float64
}

func (c comparison) has(f func(kind) bool) bool { return slices.ContainsFunc(c.systems, f) }

func (c comparison) ratios() (all []against) {
	named := func(name string) func(kind) bool { return func(k kind) bool { return k.name == name } }
	peers := c.has(func(k kind) bool { return k.role == peer })
	if peers && c.has(named(defaultLog)) {
		all = append(all, against{kindOf(defaultLog).log() + " ÷ best peer", defaultLog, c.best})
	}
	if peers && c.has(named(otherLog)) {
		all = append(all, against{kindOf(otherLog).log() + " ÷ best peer", otherLog, c.best})
	}
	if c.ruled && c.has(named("limit")) && c.has(named(defaultLog)) {
		all = append(all, against{
			kindOf(defaultLog).log() + " ÷ limit", defaultLog,
			func(r row) float64 { return r.Values["limit"] },
		})
	}
	return all
}

// cell formats the ratio, or a dash if either value was not measured.
func (t against) cell(r row) string {
	value, reference := r.Values[t.system], t.of(r)
	if value == 0 || reference == 0 {
		return "–"
	}
	return fmt.Sprintf("%.2f", value/reference)
}

// compared formats comparisons as plain text and as Markdown.
func compared(all ...comparison) (r report) {

	for _, c := range all {
		columns, cells := c.lay()
		r.text += textTable(columns, cells, 1) + "\n"
		r.markdown += markdownTable(columns, cells, 1) + "\n"
	}
	return r
}

func (k kind) log() string { return strings.TrimPrefix(k.name, "oarlock-") }

// versions returns a sentence that lists the versions of the measured modules.
func versions(systems []kind) string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	var all []string
	for _, k := range systems {
		for _, path := range k.parts {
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
