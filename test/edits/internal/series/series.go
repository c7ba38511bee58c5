package series

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
)

// replaysDifferently matches the problem of a server whose replay has changed the state.
const replaysDifferently = `executes entries \d+ to \d+ differently`

// An editor makes a series of programs. It edits the last one.
type editor struct {
	*program
	r      *rand.Rand
	series []*program
	names  int
}

// newSeries returns a first program, some edits that the manual allows, and one that it forbids.
func newSeries(seed uint64, style Style) []*program {
	r := rand.New(rand.NewPCG(seed, 0))
	e := &editor{r: r, program: &program{
		level: pick[uint64](r, 1, 2, 2), container: pick(r, "map[int]", "map[int]", "[]", fmt.Sprintf("[%d]", rows)), number: "int",
		style: style, lossy: seed%4 == 0, lowest: 1, versions: []version{{bodies: map[string][]step{}}},
	}}
	if style != InState {
		e.container = "table"
	}
	e.release("first release")
	if e.lossy { // A new cluster would refuse the program.
		e.level = 1
	}
	e.newField(false)
	e.newField(true)
	e.newCommand()
	e.newCommand()
	if r.IntN(2) == 0 { // This edit has the most effect before the first snapshot.
		e.changeInitialValues()
	}
	switch seed % 4 { // Even a short run has a field that is written before it is active, and one that is not.
	case 1:
		e.addField()
	case 2:
		e.addFieldInVersion()
	case 3:
		e.addShownField()
	}
	if style != InState { // These series exist for the edits of fields.
		e.renameField()
		e.removeField()
	}
	for range 1 + r.IntN(3) {
		pick(r, e.addField, e.addCommand, e.renameField, e.changeInitialValues, e.changeCommand, e.retypeField,
			e.removeField, e.removeCommand, e.removeVersions, e.addMarshalText)()
	}
	pick(r, e.forgetVersion, e.forgetVersion, e.forgetVersion, e.forgetTag, e.retypeInPlace, e.renameCommand, e.dropUsedField, e.addPickyField)()
	return e.series
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

// release begins the next program.
func (e *editor) release(edit string) {
	e.program = e.clone()
	e.removes, e.forgets = false, e.forgets || e.removes && e.level == 1
	e.showsInactive = false
	e.edit, e.series = edit, append(e.series, e.program)
	if e.r.IntN(6) == 0 {
		e.level = 2
	}
}

// releaseVersion begins the next program, and declares a version in it.
func (e *editor) releaseVersion(edit string) {
	e.release(edit)
	e.versions = append(e.versions, version{bodies: cloneBodies(e.latest().bodies)})
}

func (e *editor) newName(prefix string) string {
	e.names++
	return fmt.Sprint(prefix, e.names)
}

func (e *editor) anyField() *field { return &e.fields[e.r.IntN(len(e.fields))] }

func (e *editor) newField(inRow bool) string {
	name := e.newName("F")
	f := field{name, name, pick(e.r, "Int", "Text", "Map", "Time", "Port"), inRow, 0}
	switch {
	case e.style == InMessages:
		f.inRow, f.stored = true, fmt.Sprint(e.names)
	case e.style == BehindPointers:
		f.inRow = true
	case !inRow:
		f.kind, f.initial = pick(e.r, f.kind, f.kind, "Big"), e.r.IntN(100)
	}
	e.fields = slices.Insert(e.fields, e.r.IntN(len(e.fields)+1), f)
	return f.stored
}

func (e *editor) newSteps() (steps []step) {
	for range 1 + e.r.IntN(3) {
		steps = append(steps, step{e.anyField().stored, e.anyField().stored, 1 + e.r.IntN(9)})
	}
	return steps
}

func (e *editor) newCommand() {
	name := e.newName("c")
	e.commands, e.latest().bodies[name] = append(e.commands, name), e.newSteps()
}

// replaceUses makes a version use another field in place of one.
func (v *version) replaceUses(old, other string) {
	for _, steps := range append(slices.Collect(maps.Values(v.bodies)), v.migration) {
		for i := range steps {
			for _, name := range []*string{&steps[i].target, &steps[i].source} {
				if *name == old {
					*name = other
				}
			}
		}
	}
}

// drop replaces a field with its tag. Code that still uses the field must compile, so it uses another one.
func (e *editor) drop(f field) {
	e.removes = true
	e.fields, e.dropped = slices.DeleteFunc(e.fields, func(other field) bool { return other == f }), append(e.dropped, f)
	for i := range e.versions {
		e.versions[i].replaceUses(f.stored, e.fields[0].stored)
	}
}

func (e *editor) addField() {
	e.release("add a field that existing commands fill")
	e.fillNewField()
}

func (e *editor) addFieldInVersion() {
	e.releaseVersion("add a field that the commands of a new version fill")
	e.fillNewField()
}

func (e *editor) addShownField() {
	e.releaseVersion("add a field that reads show at once, and the commands of a new version fill")
	e.showsInactive = true
	e.fillNewField()
}

func (e *editor) fillNewField() {
	source := e.anyField().stored
	added := e.newField(e.r.IntN(2) == 0)
	for name, body := range e.latest().bodies {
		e.latest().bodies[name] = append(body, step{added, source, 1})
	}
}

func (e *editor) addCommand() {
	e.release("add a command")
	e.newCommand()
}

func (e *editor) renameField() {
	e.release("rename a field")
	e.anyField().name = e.newName("Renamed")
}

func (e *editor) changeInitialValues() {
	e.release("change the initial values")
	e.forgets = e.forgets || len(e.series) > 2 || e.series[0].level == 1 // The log has only the first release's values.
	e.level = 2
	for i, f := range e.fields {
		if !f.inRow {
			e.fields[i].initial++
		}
	}
}

func (e *editor) changeCommand() {
	e.releaseVersion("change a command")
	e.latest().migration, e.latest().bodies[pick(e.r, e.callable()...)] = e.newSteps(), e.newSteps()
}

func (e *editor) retypeField() {
	e.releaseVersion("move a field's data to a new field")
	old := *e.anyField()
	added := e.newField(old.inRow)
	e.latest().replaceUses(old.stored, added)
	e.latest().migration = []step{{added, old.stored, 0}}
	e.release("drop the old field")
	e.drop(old)
}

func (e *editor) removeField() {
	if len(e.fields) <= 2 {
		e.addField()
	}
	e.releaseVersion("stop using a field")
	e.latest().replaceUses(e.fields[0].stored, e.fields[1].stored)
	e.release("drop the unused field")
	e.drop(e.fields[0])
}

func (e *editor) removeCommand() {
	e.releaseVersion("refuse a command, and add its successor")
	delete(e.latest().bodies, e.commands[0])
	e.newCommand()
	e.release("delete the refused command")
	e.commands, e.removes = e.commands[1:], true
}

func (e *editor) removeVersions() {
	e.changeCommand()
	e.release("remove the older versions")
	e.lowest, e.removes = len(e.versions), true
}

func (e *editor) addMarshalText() {
	e.release("give the enum of commands and results a MarshalText")
	e.lossy, e.number = false, "Enum" // The edit needs a strict model.
}

func (e *editor) forgetVersion() {
	e.release("change the commands without a version")
	e.cause = replaysDifferently
	for _, body := range e.latest().bodies {
		body[0].factor++
	}
}

func (e *editor) forgetTag() {
	e.release("rename or remove a field without a tag")
	old := *e.anyField()
	if e.r.IntN(2) == 0 {
		e.newField(old.inRow)
	}
	e.drop(old)
	e.dropped, e.cause = e.dropped[:len(e.dropped)-1], old.stored+`, which \S+ lacks`
}

func (e *editor) retypeInPlace() {
	e.release("change the type of a field")
	f := e.anyField()
	e.cause = f.stored + " has type"
	if f.kind == "Int" {
		f.kind = "Text"
	} else {
		f.kind = "Int"
	}
}

func (e *editor) renameCommand() {
	e.release("rename a command")
	old := e.commands[0]
	e.commands[0], e.cause = e.newName("c"), fmt.Sprintf("the command %q, which this program lacks", old)
	e.latest().bodies[e.commands[0]] = e.latest().bodies[old]
	delete(e.latest().bodies, old)
}

func (e *editor) dropUsedField() {
	e.release("drop a field that is in use")
	e.drop(*e.anyField())
	e.withdrawn, e.cause = e.r.IntN(2) == 0, replaysDifferently
}

func (e *editor) addPickyField() {
	if e.container != "map[int]" { // The empty state has rows, so Model.New would already panic.
		e.dropUsedField()
		return
	}
	e.release("add a field whose zero value cannot be parsed")
	added := e.newField(true)
	e.field(added).kind, e.cause = "Picky", `no server could restore the state: state\.Rows\[\]\.`+added
}
