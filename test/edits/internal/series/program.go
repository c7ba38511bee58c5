// Package series generates the programs for the test of edits, and rolls them out.
package series

import (
	"maps"
	"slices"
)

// Every field stands for a number below modulus, whatever its type. The state has fields of its own, and in each row.
const (
	modulus = 9973
	rows    = 3
	noRow   = -1
)

// A program describes one release of the application.
type program struct {
	edit string // what has changed since the previous release
	// cause matches the error or problem that reports the edit. It is empty if the manual allows the edit.
	cause     string
	withdrawn bool   // the release is deployed under a hold, and then taken back
	level     uint64 // the group's lowest level while the release is rolled out
	// removes is true if the edit removes something that entries in earlier backups need. forgets is true once that holds
	// for later backups too.
	removes, forgets bool
	showsInactive    bool // the model has ShowInactiveFields

	style           Style
	lossy           bool   // an encoding method has changed the argument of a query, which must not weaken any protection
	container       string // the Go type that holds the rows, without its element type
	number          string // the Go type of the numbers in commands and results
	fields, dropped []field
	commands        []string
	lowest          int       // the lowest version that the program implements
	versions        []version // element i is version i+1
}

type field struct {
	stored, name string
	kind         string // a variable of kinds.go
	inRow        bool
	initial      int // zero in a row
}

type version struct {
	migration []step // runs for each row
	// bodies holds the steps of each command. A command returns the value of its first step. Without steps, it is refused.
	bodies map[string][]step
}

// A step sets the field target to target*factor + source + the command's number. It names fields by their stored names.
type step struct {
	target, source string
	factor         int
}

func (p *program) clone() *program {
	c := *p
	c.fields, c.dropped, c.commands, c.versions = slices.Clone(p.fields), slices.Clone(p.dropped), slices.Clone(p.commands), nil
	for _, v := range p.versions {
		c.versions = append(c.versions, version{slices.Clone(v.migration), cloneBodies(v.bodies)})
	}
	return &c
}

func cloneBodies(bodies map[string][]step) map[string][]step {
	c := maps.Clone(bodies)
	for name, body := range c {
		c[name] = slices.Clone(body)
	}
	return c
}

func (p *program) latest() *version { return &p.versions[len(p.versions)-1] }

// field returns the field with a stored name, or nil.
func (p *program) field(stored string) *field {
	if i := slices.IndexFunc(p.fields, func(f field) bool { return f.stored == stored }); i >= 0 {
		return &p.fields[i]
	}
	return nil
}

// callable returns the commands that the latest version executes.
func (p *program) callable() []string { return slices.Sorted(maps.Keys(p.latest().bodies)) }

// A Cell is a field of the state, or of one row.
type Cell struct {
	Field string
	Row   int
}

func (f *field) cell(row int) Cell {
	if !f.inRow {
		row = noRow
	}
	return Cell{f.stored, row}
}

// plain is the oracle: the state of an application that executes each call once, with the program that is active.
type plain struct {
	active *program
	cells  map[Cell]int
}

// view returns what a read must show on a server that runs p.
func (v *plain) view(p *program) map[Cell]int {
	cells := map[Cell]int{}
	for _, f := range p.fields {
		for row := range rows {
			n, active := v.cells[f.cell(row)]
			if !active {
				n = f.initial
			}
			cells[f.cell(row)] = n
		}
	}
	return cells
}

func (v *plain) activate(p *program) {
	added := p.versions[len(v.active.versions):]
	v.active, v.cells = p, v.view(p)
	for _, next := range added {
		for row := range rows {
			v.run(next.migration, row, 0)
		}
	}
}

func (v *plain) run(steps []step, row, n int) (result int) {
	for i, s := range steps {
		target, source := v.active.field(s.target).cell(row), v.active.field(s.source).cell(row)
		v.cells[target] = (v.cells[target]*s.factor + v.cells[source] + n) % modulus
		if i == 0 {
			result = v.cells[target]
		}
	}
	return result
}
