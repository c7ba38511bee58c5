package series

import (
	"fmt"
	"strings"
)

const sourceHeader = `package series

import (
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"testing"
	"time"

	"github.com/oarlock/oarlock"
)

var _ = []any{errors.New, big.Int{}, netip.Addr{}, time.Time{}}
`

// Source returns a test file for this package, with the programs of count series, from a seed on. It rolls each series
// out several times.
func Source(seed uint64, count, rollouts int, style Style) string {
	var s source
	s.line("%s", sourceHeader)
	for i := range uint64(count) {
		s.line("func TestSeries%d(t *testing.T) { Run(t, %[1]d, %d, %d,", seed+i, style, rollouts)
		for release, p := range newSeries(seed+i, style) {
			s.program, s.suffix = p, messageSuffix(i, release)
			s.model()
		}
		s.line(")}")
	}
	return s.String()
}

// source writes the Go source of programs.
type source struct {
	strings.Builder
	*program
	suffix string // of the names of the program's messages
}

func (s *source) line(format string, args ...any) { fmt.Fprintf(s, format+"\n", args...) }

// model writes a function that returns the program's Release.
func (s *source) model() {
	s.line("func() Release { // %s", s.edit)
	if s.style == InState {
		s.declareState()
	} else {
		s.declareTable()
	}
	s.line("m, reads := oarlock.ModelOf(empty).NotAtomic(), new(Reads)")
	s.declareDroppedNumbers()
	if s.lossy { // Defer the encoding, because nothing can be declared after it.
		s.line(`defer oarlock.NewQuery(m, "lossy", func(*state, Shouted) (int, error) { return 0, nil }).Encode("a")`)
	} else {
		s.line("m.Strict()")
	}
	if s.showsInactive {
		s.line("m.ShowInactiveFields()")
	}
	if s.lowest > 1 {
		s.line("m.Since(%d)", s.lowest)
	}
	for i, v := range s.versions[s.lowest:] {
		s.line("m.Version(%d, func(s *state, _ oarlock.Entry) error {\nfor i := range %d {", s.lowest+i+1, rows)
		s.steps(v.migration, "0", "_ =")
		s.line("}\nreturn nil\n}, nil)")
	}
	s.line("m.Query = func(s *state, _ []byte) ([]byte, error) {\nreads.Query(s)")
	s.line("cells := map[Cell]int{}\nfor i := range %d {\n%s\n_ = r", rows, s.getRow())
	for _, f := range s.fields {
		row := "i"
		if !f.inRow {
			row = fmt.Sprint(noRow)
		}
		s.line("cells[Cell{Field: %q, Row: %s}] = %s", f.stored, row, s.get(&f))
	}
	s.line("}\nreturn fmt.Append(nil, cells), nil\n}")
	s.line("return Release{New: m.New, Reads: reads, Commands: map[string]Caller{")
	for _, name := range s.commands {
		s.command(name)
	}
	s.line("},")
	s.versionQuery()
	s.line("}},")
}

// declareState writes the types, and the variable empty.
func (s *source) declareState() {
	s.line("type row struct {")
	s.declareFields(true)
	s.line("}\ntype state struct {\nRows %srow", s.container)
	s.declareFields(false)
	s.line("}\nempty := &state{Rows: %srow{}}", s.container)
	if s.container == "[]" {
		s.line("empty.Rows = make([]row, %d)", rows)
	}
	for _, f := range s.fields {
		if !f.inRow {
			s.line("empty.%s = %s.Put(%d)", f.name, f.kind, f.initial)
		}
	}
}

// versionQuery writes the field Release.VersionQuery. It must come last, because nothing can be declared after the encoding.
func (s *source) versionQuery() {
	const function = `func(*state, int) (string, error) { return "version %d", nil }`
	s.line(`VersionQuery: oarlock.NewQuery(m, "version", `+function+").", s.lowest)
	for v := s.lowest + 1; v <= len(s.versions); v++ {
		s.line("Version(%d, "+function+").", v, v)
	}
	s.line("Encode(0),")
}

func (s *source) declareFields(inRow bool) {
	for _, f := range s.fields {
		if f.inRow == inRow && f.name == f.stored {
			s.line("%s %s", f.name, s.typeOf(&f))
		} else if f.inRow == inRow {
			s.line("%s %s `oarlock:\"was=%s\"`", f.name, s.typeOf(&f), f.stored)
		}
	}
	for _, f := range s.dropped {
		if f.inRow == inRow {
			s.line("_ struct{} `oarlock:\"dropped=%s\"`", f.stored)
		}
	}
}

func (s *source) command(name string) {
	caller, argument, result := "CallerOf", "Message["+s.number+"]", "c.Number = "+s.number+"(result)"
	if s.style == InMessages { // The result has the row's fields, so releases add and drop them in calls too.
		caller, argument, result = "MessageCallerOf", "*row", "c.Number, c.Inner = int64(result), r.Inner"
	}
	s.line("%q: %s(oarlock.NewCommand(m, %[1]q,", name, caller)
	for i, v := range s.versions[s.lowest-1:] {
		if i > 0 {
			s.line("}).Version(%d,", s.lowest+i)
		}
		s.line("func(s *state, _ oarlock.Entry, c %s) (%[1]s, error) {", argument)
		if v.bodies[name] == nil {
			s.line(`return c, errors.New("not in this version")`)
			continue
		}
		s.line("reads.Command(s)\ni := int(c.Row)")
		s.steps(v.bodies[name], "int(c.Number)", "result :=")
		s.line("%s\nreturn c, nil", result)
	}
	s.line("}).Propose),")
}

// steps writes statements that change the state s and its row i. The value of the first step follows the text assignment.
func (s *source) steps(steps []step, number, assignment string) {
	s.line("%s", s.getRow())
	for i, st := range steps {
		target := s.field(st.target)
		s.line("%s = %s.Put((%s*%d + %s + %s) %% %d)",
			s.place(target), s.kindOf(target), s.get(target), st.factor, s.get(s.field(st.source)), number, modulus)
		if i == 0 {
			s.line("%s %s", assignment, s.get(target))
		}
	}
	s.line("%s", s.putRow())
}

func (p *program) place(f *field) string {
	switch {
	case p.style != InState:
		return "r.Inner." + f.name
	case f.inRow:
		return "r." + f.name
	}
	return "s." + f.name
}

func (p *program) get(f *field) string { return fmt.Sprintf("%s.Get(%s)", p.kindOf(f), p.place(f)) }
