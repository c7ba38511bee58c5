package main

import (
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
)

// row is what each system reached in one respect, and what is aimed at: the value of oarlock divided by another one. A
// missing aim is zero.
type row struct {
	Name     string
	Values   map[string]float64
	PeerAim  float64 // with the default log, to the best peer
	RulerAim float64 // with the default log, to the limit
	OtherAim float64 // with the other log, to the best peer
}

// comparison is a table with a column for each system.
type comparison struct {
	what    string // "writes and reads a second"
	systems []kind
	less    bool // the lowest value is the best
	ruled   bool // has a column for the ratio to the limit
	show    func(float64) string
	rows    []row
}

// best returns the best value of the peers, 0 without one.
func (c comparison) best(r row) (best float64) {
	for _, k := range c.systems {
		v := r.Values[k.name]
		if k.role == peer && v > 0 && (best == 0 || c.less == (v < best)) {
			best = v
		}
	}
	return best
}

// lay returns the cells of the table, and the aims that are judged in it.
func (c comparison) lay() (columns []string, cells [][]string, aims []aim) {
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
			cell, judged := t.cell(c, r)
			line = append(line, cell)
			aims = append(aims, judged...)
		}
		cells = append(cells, line)
	}
	return columns, cells, aims
}

// against is a column with a ratio: a system of ours to something.
type against struct {
	title  string
	system string
	of     func(row) float64
	aim    func(row) float64
}

func (c comparison) has(f func(kind) bool) bool { return slices.ContainsFunc(c.systems, f) }

func (c comparison) ratios() (all []against) {
	toPeer, other := func(r row) float64 { return r.PeerAim }, func(r row) float64 { return r.OtherAim }
	named := func(name string) func(kind) bool { return func(k kind) bool { return k.name == name } }
	peers := c.has(func(k kind) bool { return k.role == peer })
	if peers && c.has(named(defaultLog)) {
		all = append(all, against{kindOf(defaultLog).log() + " ÷ best peer", defaultLog, c.best, toPeer})
	}
	if peers && c.has(named(otherLog)) {
		all = append(all, against{kindOf(otherLog).log() + " ÷ best peer", otherLog, c.best, other})
	}
	if c.ruled && c.has(named("limit")) && c.has(named(defaultLog)) {
		all = append(all, against{
			kindOf(defaultLog).log() + " ÷ limit", defaultLog,
			func(r row) float64 { return r.Values["limit"] }, func(r row) float64 { return r.RulerAim },
		})
	}
	return all
}

// cell is the ratio with its aim, and says when that is missed.
func (t against) cell(c comparison, r row) (string, []aim) {
	mine, other, want := r.Values[t.system], t.of(r), t.aim(r)
	if mine == 0 || other == 0 {
		return "–", nil
	}
	ratio := mine / other
	got := fmt.Sprintf("%.2f", ratio)
	if want == 0 {
		return got, nil
	}
	a := aim{what: c.what + ", " + r.Name + ": " + t.title, got: got}
	a.want, a.met = fmt.Sprintf("at least %.2g", want), ratio >= want
	if c.less {
		a.want, a.met = fmt.Sprintf("at most %.2g", want), ratio <= want
	}
	cell := fmt.Sprintf("%s (%s %.2g)", got, c.aimSign(), want)
	if !a.met {
		cell = fmt.Sprintf("**%s missed** (%s %.2g)", got, c.aimSign(), want)
	}
	return cell, []aim{a}
}

// compared writes comparisons for a terminal and for a page.
func compared(all ...comparison) (r report) {
	r.aimsInTables = true
	for _, c := range all {
		columns, cells, aims := c.lay()
		r.text += strings.ReplaceAll(textTable(columns, cells, 1), "**", "") + "\n"
		r.markdown += markdownTable(columns, cells, 1) + "\n"
		r.aims = append(r.aims, aims...)
	}
	return r
}

// howToRead explains the ratios of a page.
func howToRead() string {
	return fmt.Sprintf("The aim for each ratio is in parentheses. `%s` is the default log for new stores.", strings.TrimPrefix(defaultLog, "oarlock-"))
}

func (k kind) log() string { return strings.TrimPrefix(k.name, "oarlock-") }

// versions names the modules that were measured.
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

// aimSign says whether an aim is a minimum or a maximum.
func (c comparison) aimSign() string {
	if c.less {
		return "aim ≤"
	}
	return "aim ≥"
}
