package compat

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/test/messages/pb"
)

// This file has the programs that wrote testdata/0.10.0/faults. Each meets one fault of level 2, and its log must replay to
// those faulty results for ever. If a later release refuses a program, add the option that its error names, and nothing else.

// A faultyProgram executes numbered commands. Its query shows the whole state.
type faultyProgram struct {
	// previous is the program that has made the group's schema, if that is another one.
	previous, machine func() oarlock.StateMachine
	encode            func(n int) []byte
	// hasSnapshot says that the store has a snapshot after the first third of its commands. Otherwise it has none.
	hasSnapshot bool
}

// faultyCommands is the number of commands in each store.
const faultyCommands = 9

var faultyPrograms = map[string]faultyProgram{
	"refusal":                 programOf(oarlock.NewModel(&purse{}, (*purse).move)),
	"refusal-beside-a-map":    programOf(oarlock.NewModel(&notedPurse{Notes: map[int]string{}}, (*notedPurse).move).NotAtomic()),
	"large-result":            programOf(oarlock.NewModel(&purse{}, (*purse).drain)),
	"large-result-atomic":     programOf(oarlock.NewModel(&purse{}, (*purse).drain).Atomic()),
	"loop":                    programOf(oarlock.NewModel(&purse{}, (*purse).sweep)),
	"prefix":                  programOf(oarlock.NewModel(&purse{}, (*purse).erase)),
	"nil-map":                 programOf(oarlock.NewModel(&tally{}, (*tally).count)),
	"pointer-to-nil":          programOf(oarlock.NewModel(&shelf{}, (*shelf).clear)),
	"message":                 programOf(oarlock.NewModel(&album{}, (*album).cut)),
	"early-table":             programOf(oarlock.NewModel(&auditedMeter{}, (*auditedMeter).add)).afterMeter(),
	"early-field":             programOf(oarlock.NewModel(&carefulMeter{Seen: map[int]bool{}}, (*carefulMeter).add)).afterMeter(),
	"wrapped":                 programOf(oarlock.NewModel(&purse{}, (*purse).mixed)).wrapped(false),
	"wrapped-atomic":          programOf(oarlock.NewModel(&purse{}, (*purse).mixed).Atomic()).wrapped(false),
	"wrapped-with-a-snapshot": programOf(oarlock.NewModel(&purse{}, (*purse).mixed)).wrapped(true),
	"emptied-map":             programOf(oarlock.NewModel(&tally{}, (*tally).spend)),
	"timer":                   programOf(oarlock.NewModel(&purse{}, (*purse).move)).withTimer(),
	"goroutine":               programOf(oarlock.NewModel(&purse{}, (*purse).sweepOwnTable)).onGoroutine(wholeEntry),
	"goroutine-new-entry":     programOf(oarlock.NewModel(&purse{}, (*purse).mixed)).onGoroutine(indexAndTime),
	"goroutine-only-command":  programOf(oarlock.NewModel(&purse{}, (*purse).stamp)).onGoroutine(termOnly),
}

func programOf[S fmt.Stringer, R any](m *oarlock.Model[S, int, R]) faultyProgram {
	m.Query = func(state S, _ []byte) ([]byte, error) { return []byte(state.String()), nil }
	return faultyProgram{machine: m.Named("faults").New, encode: m.Encode}
}

// afterMeter makes the program a release of the meter, whose additions stay inactive under the hold.
func (p faultyProgram) afterMeter() faultyProgram {
	p.previous = oarlock.NewModel(&meter{}, (*meter).add).Named("faults").New
	return p
}

// A wrapper is a user's own state machine. It hides all optional interfaces of the model in it.
type wrapper struct{ oarlock.StateMachine }

func (p faultyProgram) wrapped(hasSnapshot bool) faultyProgram {
	model := p.machine
	p.machine = func() oarlock.StateMachine { return wrapper{model()} }
	p.hasSnapshot = hasSnapshot
	return p
}

// A courier calls its model on another goroutine, with an entry that it has made from its own.
type courier struct {
	oarlock.StateMachine
	pass func(oarlock.Entry) oarlock.Entry
}

func (c courier) Apply(e oarlock.Entry) []byte {
	result := make(chan []byte)
	go func() { result <- c.StateMachine.Apply(c.pass(e)) }()
	return <-result
}

func wholeEntry(e oarlock.Entry) oarlock.Entry { return e }

func indexAndTime(e oarlock.Entry) oarlock.Entry {
	return oarlock.Entry{Index: e.Index, Time: e.Time, Command: e.Command}
}

func termOnly(e oarlock.Entry) oarlock.Entry { return oarlock.Entry{Term: e.Term, Command: e.Command} }

func (p faultyProgram) onGoroutine(pass func(oarlock.Entry) oarlock.Entry) faultyProgram {
	model := p.machine
	p.machine = func() oarlock.StateMachine { return courier{model(), pass} }
	return p
}

// An alarm has one timer, which its first command sets. The timer sweeps a table in a variable. Snapshots omit both, so the
// store must have none.
type alarm struct {
	oarlock.StateMachine
	due   int64
	swept string
}

func (a *alarm) Apply(e oarlock.Entry) []byte {
	if a.due == 0 {
		a.due = e.Time + 1
	}
	return a.StateMachine.Apply(e)
}

func (a *alarm) Query([]byte) ([]byte, error) { return []byte(a.swept), nil }

func (a *alarm) NextDue() (int64, bool) { return a.due, a.due != 0 && a.swept == "" }

func (a *alarm) Expire(_ uint64, now int64) {
	if due, isSet := a.NextDue(); isSet && due <= now {
		a.swept = sweptTable(1)
	}
}

func (p faultyProgram) withTimer() faultyProgram {
	model := p.machine
	p.machine = func() oarlock.StateMachine { return &alarm{StateMachine: model()} }
	return p
}

type purse struct {
	Coins oarlock.Table[string, int]
	Calls int
}

func (p *purse) String() string { return fmt.Sprint(p.Calls, maps.Collect(p.Coins.All())) }

func (p *purse) fill(n int) {
	p.Calls++
	for _, name := range []string{"a/1", "a/2", "b/1"} {
		p.Coins.Put(name, 10*n)
	}
}

// move refuses each odd command half way. The writes before that stay.
func (p *purse) move(_ oarlock.Entry, n int) (string, error) {
	p.Calls++
	from, _ := p.Coins.Get("from")
	p.Coins.Put("from", from-n)
	if n%2 == 1 {
		return "", errors.New("the account is closed")
	}
	to, _ := p.Coins.Get("to")
	p.Coins.Put("to", to+n)
	return p.String(), nil
}

// drain deletes rows, and returns a result above the limit. The rows stay deleted.
func (p *purse) drain(_ oarlock.Entry, n int) (string, error) {
	if n%2 == 0 {
		before := p.String()
		p.fill(n)
		return before, nil
	}
	p.Calls++
	p.Coins.Delete("a/2")
	return strings.Repeat("x", 3<<20), nil
}

// sweep changes later rows in a loop. The loop still yields them as they were, so it revives the deleted one.
func (p *purse) sweep(_ oarlock.Entry, n int) (string, error) {
	p.fill(n)
	return p.sweepRows(p.Coins.All()), nil
}

func (p *purse) sweepRows(rows iter.Seq2[string, int]) string {
	for name, coins := range rows {
		if name == "a/1" {
			p.Coins.Delete("a/2")
			p.Coins.Put("b/1", -1)
		}
		p.Coins.Put(name, coins+1)
	}
	return p.String()
}

// sweptTable has the fault of sweep in a table that belongs to no model.
func sweptTable(n int) string {
	var own purse
	own.fill(n)
	return own.sweepRows(own.Coins.All())
}

func (p *purse) sweepOwnTable(_ oarlock.Entry, n int) (string, error) {
	p.Calls++
	return sweptTable(n), nil
}

// stamp depends on a field of the entry that its wrapper leaves out.
func (p *purse) stamp(e oarlock.Entry, _ int) (string, error) {
	p.Coins.Put("index", int(e.Index))
	return p.String(), nil
}

// erase takes Prefix for StartsWith, and so finds nothing.
func (p *purse) erase(_ oarlock.Entry, n int) (string, error) {
	p.fill(n)
	for name := range p.Coins.Prefix("a/", 1).All() {
		p.Coins.Delete(name)
	}
	return p.String(), nil
}

func (p *purse) mixed(e oarlock.Entry, n int) (string, error) {
	switch n % 6 {
	case 2:
		return p.sweep(e, n)
	case 3:
		return p.drain(e, n)
	default:
		return p.move(e, n)
	}
}

type notedPurse struct {
	Coins oarlock.Table[int, int]
	Notes map[int]string
}

func (p *notedPurse) String() string { return fmt.Sprint(maps.Collect(p.Coins.All()), p.Notes) }

// move refuses each odd command after it has written both fields.
func (p *notedPurse) move(_ oarlock.Entry, n int) (string, error) {
	p.Coins.Put(n, -n)
	p.Notes[n] = "begun"
	if n%2 == 1 {
		return "", errors.New("the account is closed")
	}
	p.Notes[n] = "done"
	return p.String(), nil
}

type tally struct {
	Counts map[int]int
	Made   int
}

func (t *tally) String() string { return fmt.Sprint(*t) }

// count depends on the map of the empty state being nil.
func (t *tally) count(_ oarlock.Entry, n int) (string, error) {
	if t.Counts == nil {
		t.Counts = map[int]int{-1: n}
		t.Made++
	}
	t.Counts[n%2]++
	return t.String(), nil
}

// spend fills the map once, and then empties it.
func (t *tally) spend(_ oarlock.Entry, _ int) (string, error) {
	return t.spendOrFill(t.Counts == nil), nil
}

func (t *tally) spendOrFill(fills bool) string {
	if fills {
		t.Counts = map[int]int{0: 100}
		t.Made++
	} else {
		clear(t.Counts)
	}
	return t.String()
}

type (
	shelf struct{ Lists oarlock.Table[int, list] }
	list  struct{ Names *[]string }
)

func (s *shelf) String() (text string) {
	for n, row := range s.Lists.All() {
		text += fmt.Sprintf("%d %#v\n", n, *row.Names)
	}
	return text
}

// clear returns a pointer to a nil slice or to an empty one. The result cannot tell the first from a nil pointer.
func (s *shelf) clear(_ oarlock.Entry, n int) (list, error) {
	names := [][]string{nil, {}}[n%2]
	s.Lists.Put(n, list{&names})
	return list{&names}, nil
}

type album struct{ Lines oarlock.Table[int, *pb.Line] }

func (a *album) String() (text string) {
	for n, line := range a.Lines.All() {
		text += fmt.Sprintf("%d %q %x\n", n, line.GetText(), line.ProtoReflect().GetUnknown())
	}
	return text
}

// cut stores text that is not UTF-8, or a message with an unknown field, which is dropped.
func (a *album) cut(_ oarlock.Entry, n int) (string, error) {
	line := &pb.Line{Text: "å"[:1+n%2]}
	if n%2 == 1 {
		line.ProtoReflect().SetUnknown([]byte{9 << 3, byte(n)})
	}
	a.Lines.Put(n, line)
	return a.String(), nil
}

type (
	meter        struct{ Total int }
	auditedMeter struct {
		Total int
		Audit oarlock.Table[int, int]
	}
	carefulMeter struct {
		Total int
		Seen  map[int]bool
	}
)

func (m *meter) add(_ oarlock.Entry, n int) (string, error) {
	m.Total += n
	return fmt.Sprint(m.Total), nil
}

func (m *auditedMeter) String() string { return fmt.Sprint(m.Total, maps.Collect(m.Audit.All())) }

// add writes to the inactive table in each odd command, which ends there. Its earlier change stays.
func (m *auditedMeter) add(_ oarlock.Entry, n int) (string, error) {
	m.Total += n
	if n%2 == 1 {
		m.Audit.Put(n, m.Total)
	}
	m.Total += 100
	return m.String(), nil
}

func (m *carefulMeter) String() string { return fmt.Sprint(m.Total) }

// add sees what earlier commands have written to the inactive field.
func (m *carefulMeter) add(_ oarlock.Entry, n int) (string, error) {
	if !m.Seen[n%4] {
		m.Seen[n%4] = true
		m.Total += n
	}
	return fmt.Sprint(m.Total, slices.Sorted(maps.Keys(m.Seen))), nil
}

// A faultRecording holds what the callers of 0.10.0 got when the commands first ran. The group is held at level 2.
type faultRecording struct {
	Session uint64
	Results []string
	Stored  string
}

// runFaulty executes the commands from first to end in a session. It retries those that have been executed before.
func runFaulty(t *testing.T, s bankServer, p faultyProgram, session uint64, first, end int) (results []string) {
	for n := first; n < end; n++ {
		result, _, err := s.Server().ProposeIndexed(s.ctx,
			server.Proposal{Group: 1, Session: session, Sequence: uint64(n + 1), Floor: 1, Command: p.encode(n)})
		if errors.Is(err, oarlock.ErrResultTooLarge) {
			results = append(results, "executed, but the result is too large")
			continue
		}
		require.NoError(t, err, "command %d", n)
		results = append(results, fmt.Sprintf("%+q", result))
	}
	return results
}
