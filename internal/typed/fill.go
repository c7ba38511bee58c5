package typed

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/statemachine"
)

// Fill is the underlying type of oarlock.Fill. The codec stores it as a string (design/tables.md#fills).
type Fill struct {
	progress string
	written  string // a line break and a key for each row that the fill must skip
}

const (
	fillDescription = "fill"
	fillDone        = "done"
	// fillPause is the cluster time between two batches. It decides results, so only a new level can change it.
	fillPause = int64(20 * time.Millisecond)
	// DefaultBatchRows takes a few milliseconds with rows of a usual size.
	DefaultBatchRows = 500
)

var fillType = reflect.TypeFor[Fill]()

func isFill(t reflect.Type) bool { return t.Kind() == reflect.Struct && t.ConvertibleTo(fillType) }

// fillIn returns the fill in an addressable value.
func fillIn(v reflect.Value) *Fill { return (*Fill)(v.Addr().UnsafePointer()) }

// Done implements oarlock.Fill.Done.
func (f *Fill) Done() bool { return f.progress == fillDone }

// fillProgress is the value of a Fill that is under way.
type fillProgress struct {
	Table     string `json:"table"`
	BatchRows int    `json:"batch"`
	Next      []byte `json:"next"`
	Last      []byte `json:"last"`
	Filled    uint64 `json:"filled"`
	Rows      uint64 `json:"rows"` // at the beginning
	Due       int64  `json:"due"`
	Halted    bool   `json:"halted,omitempty"`
	Once      bool   `json:"once,omitempty"` // commands see filled rows, and the fill skips those that they write

	After []string `json:"after,omitempty"` // the stored names of the fills that must finish first
}

func parseProgress(text string) (p fillProgress, err error) {
	text, _, _ = strings.Cut(text, "\n")
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return p, fmt.Errorf("its progress is damaged: %w", err)
	}
	if p.BatchRows < 1 {
		return p, errors.New("its progress is damaged: it has no size for its batches")
	}
	return p, nil
}

// A FillField is a field of the state whose type is Fill.
type FillField struct {
	name, stored string
	index        int

	table     string // the stored name of the table; empty if the program has no function for this fill
	BatchRows int
	// change replaces a row with the result of the function for an application version. Both values are addressable.
	change func(version uint64, key, row reflect.Value) error
}

// fillFields sorts the fields by stored name, so reordering or renaming them does not change the order of batches.
func fillFields(root reflect.Type) (fields []*FillField) {
	if root.Kind() != reflect.Struct {
		return nil
	}
	for f := range root.Fields() {
		if isFill(f.Type) {
			fields = append(fields, &FillField{name: f.Name, stored: storedName(f), index: f.Index[0], BatchRows: DefaultBatchRows})
		}
	}
	slices.SortFunc(fields, func(a, b *FillField) int { return strings.Compare(a.stored, b.stored) })
	return fields
}

// HasFills reports whether the state has a field of the type Fill.
func (c *Codec) HasFills() bool { return c.fills != nil }

// DeclareFill gives a field its table and its function. Both fields have their Go names.
func DeclareFill[K comparable, V any](c *Codec, field, table string, functionAt func(version uint64) func(K, V) (V, error)) (*FillField, error) {
	root := c.empty.Type()
	i := slices.IndexFunc(c.fills, func(f *FillField) bool { return f.name == field })
	if i < 0 {
		return nil, fmt.Errorf("%s has no field %q of the type oarlock.Fill; add it", root, field)
	}
	f := c.fills[i]
	if f.change != nil {
		return nil, fmt.Errorf("%s.%s already has a function; give each fill a field of its own", root, field)
	}
	declared, found := root.FieldByName(table)
	if !found || !isTable(declared.Type) {
		return nil, fmt.Errorf("%s has no table %q", root, table)
	}
	if key, row := tableTypes(declared.Type); key != reflect.TypeFor[K]() || row != reflect.TypeFor[V]() {
		return nil, fmt.Errorf("the function for %s.%s must be a func(%s, %s) (%[4]s, error)", root, table, key, row)
	}
	f.table = storedName(declared)
	f.change = func(version uint64, key, row reflect.Value) (err error) {
		into := row.Addr().Interface().(*V)
		*into, err = functionAt(version)(*key.Addr().Interface().(*K), *into)
		return err
	}
	return f, nil
}

// fillRun is what one replica knows of a fill, apart from the replicated value.
type fillRun struct {
	text    string // the value that parsed describes
	parsed  fillProgress
	cause   string // why it has halted; empty after a restart, until the next attempt
	written writtenKeys
}

// unfinishedFills yields the active fills that are not done, by their positions in Codec.fills.
func (s *State) unfinishedFills(yield func(int, *Fill) bool) {
	for i, f := range s.codec.fills {
		value := fillIn(s.root.Field(f.index))
		if !value.Done() && s.trees.state.root.byName[f.stored].active && !yield(i, value) {
			return
		}
	}
}

// progressOf returns zero for a fill that has not begun.
func (s *State) progressOf(i int, value *Fill) fillProgress {
	if value.progress == "" {
		return fillProgress{}
	}
	run := &s.fillRuns[i]
	if run.text != value.progress {
		parsed, err := parseProgress(value.progress)
		if err != nil { // A restore has checked it.
			panic(&statemachine.Broken{Err: fmt.Errorf("oarlock: the fill %s: %w", s.codec.fills[i].stored, err)})
		}
		run.text, run.parsed = value.progress, parsed
	}
	return run.parsed
}

// runnableFills is unfinishedFills without those that wait for another one.
func (s *State) runnableFills(yield func(int, *Fill) bool) {
	for i, value := range s.unfinishedFills {
		if !slices.ContainsFunc(s.progressOf(i, value).After, s.isUnfinished) && !yield(i, value) {
			return
		}
	}
}

func (s *State) isUnfinished(fill string) bool {
	for i := range s.unfinishedFills {
		if s.codec.fills[i].stored == fill {
			return true
		}
	}
	return false
}

// nextBatchDue returns the cluster time at which a fill has its next batch.
func (s *State) nextBatchDue() (due int64, ok bool) {
	for i, value := range s.runnableFills {
		if value.progress == "" && !s.tables.hasRows() {
			continue
		}
		if p := s.progressOf(i, value); !ok || p.Due < due {
			due, ok = p.Due, true
		}
	}
	return due, ok
}

// FinishEmptyFills finishes the active fills if no table has a row. Later rows come from code that knows the new fields.
func (s *State) FinishEmptyFills() {
	for _, value := range s.unfinishedFills {
		if !s.tables.hasRows() {
			s.Modify()
			*value = Fill{progress: fillDone}
		}
	}
}

// beginFills gives each new fill its bounds and the size of its batches. The snapshot of the activation then has those, so a
// replay does not depend on a later program's size.
func (s *State) beginFills() {
	var added []int
	for i, value := range s.unfinishedFills {
		if value.progress == "" && s.codec.fills[i].change != nil && s.tables.hasRows() {
			added = append(added, i)
		}
	}
	slices.SortFunc(added, func(a, b int) int { return s.codec.fills[a].index - s.codec.fills[b].index })
	for _, i := range added {
		s.Modify()
		f := s.codec.fills[i]
		p := s.tables.named(f.table).beginFill(f.BatchRows)
		p.After = s.fillsUnderWay(f.table) // The function may read what those write, and cannot ask whether they are done.
		p.Once = !s.fillsMissMovedRows() && !s.awaitsOldFill(p.After)
		*fillIn(s.root.Field(f.index)) = Fill{progress: s.fillRuns[i].store(p)}
	}
}

// awaitsOldFill reports whether one of the named fills has begun below level 4. A command cannot see its result in advance.
func (s *State) awaitsOldFill(names []string) bool {
	for i, value := range s.unfinishedFills {
		if slices.Contains(names, s.codec.fills[i].stored) && !s.progressOf(i, value).Once {
			return true
		}
	}
	return false
}

// fillsUnderWay returns the fills of a table that have begun, and are not done. All names are the stored ones.
func (s *State) fillsUnderWay(table string) (names []string) {
	for i, value := range s.unfinishedFills {
		if s.progressOf(i, value).Table == table {
			names = append(names, s.codec.fills[i].stored)
		}
	}
	return names
}

// RunFills runs one batch of each fill that is due at the cluster time now. FinishEmptyFills must precede it.
func (s *State) RunFills(now int64) {
	if s.codec.fills == nil {
		return
	}
	s.beginFills() // A model inside another state machine has no activation.
	// The last batch of one fill may let another begin.
	for hasRun := true; hasRun; {
		hasRun = false
		for i, value := range s.runnableFills {
			if s.progressOf(i, value).Due <= now {
				s.runBatch(i, value, now)
				hasRun = true
			}
		}
	}
}

func (s *State) runBatch(i int, value *Fill, now int64) {
	s.Modify()
	f, run, p := s.codec.fills[i], &s.fillRuns[i], s.progressOf(i, value)
	if f.change == nil { // The restore and the activation have refused that, unless a command has reset the field.
		panic(&statemachine.Broken{Err: unfinishedFillError(f.stored)})
	}
	t := s.tables.named(f.table)
	run.written.load(value.written)
	failure := s.UseTables(true, func() error { return t.fillBatch(&p, f, s.ActiveVersion(), &run.written) })
	if s.topics != nil { // The function cannot mark topics. An overwritten set wakes every query.
		*s.topics = statemachine.Topics{}
	}
	if p.Next == nil {
		*value, *run = Fill{progress: fillDone}, fillRun{}
	} else {
		value.progress = run.pause(p, now, failure)
	}
}

// pause returns the value of a fill after a batch that has not finished it.
func (r *fillRun) pause(p fillProgress, now int64, failure error) string {
	p.Due, p.Halted, r.cause = now+fillPause, failure != nil, ""
	if p.Halted {
		p.Due, r.cause = now+timerRetry, fmt.Sprintf("%.2000s", failure.Error())
	}
	return r.store(p)
}

// store returns the value of a fill that is under way.
func (r *fillRun) store(p fillProgress) string {
	text, _ := json.Marshal(p) // Its types cannot fail.
	r.text, r.parsed = string(text), p
	return r.text
}

func (s *tableSet) named(stored string) *table {
	return s.tables[slices.IndexFunc(s.tables, func(t *table) bool { return t.field.name == stored })]
}

func (t *table) beginFill(batchRows int) fillProgress {
	p := fillProgress{Table: t.field.name, BatchRows: batchRows, Rows: uint64(t.count)}
	if t.count > 0 {
		for key := range t.tree.Range(rows.Span{Backward: true}) {
			p.Last = slices.Clone(key)
			break
		}
	}
	return p
}

// fillBatch advances p, whose Next is nil after the last row. After a failure, Next is the failing row.
func (t *table) fillBatch(p *fillProgress, f *FillField, version uint64, written *writtenKeys) error {
	var keys [][]byte
	if t.count > 0 {
		for key := range t.tree.Range(rows.Span{From: p.Next, To: rows.After(p.Last)}) {
			if keys = append(keys, slices.Clone(key)); len(keys) > p.BatchRows {
				break
			}
		}
	}
	keyType, rowType := tableTypes(t.field.typ)
	for i, encoded := range keys {
		p.Next = encoded
		if i == p.BatchRows {
			return nil
		}
		if written.set[string(written.encode(encoded))] {
			p.Filled++
			continue
		}
		key, row := reflect.New(keyType).Elem(), reflect.New(rowType).Elem()
		t.mustRead(decodeKey(encoded, key))
		t.mustRead(t.codec.decode(t.find(key), row))
		if err := f.changeRow(version, key, row); err != nil {
			return err
		}
		t.put(key, row)
		p.Filled++
	}
	p.Next = nil
	return nil
}

// changeRow returns a runtime error of the function too. An explicit panic may have a local cause, so it stops the replica.
func (f *FillField) changeRow(version uint64, key, row reflect.Value) (err error) {
	defer func() {
		value := recover()
		if isBug(value) {
			err = panics.NewError(value)
		} else if value != nil {
			panics.Repeat(value)
		}
	}()
	return f.change(version, key, row)
}

// isBug reports whether a panic is a runtime error, which all servers of one build have.
func isBug(panicked any) bool {
	_, isRuntimeError := panicked.(runtime.Error)
	_, isExplicit := panicked.(*runtime.PanicNilError)
	return isRuntimeError && !isExplicit
}

// inspectFills describes the fills that have work left.
func (s *State) inspectFills() (fills []statemachine.FillStatus) {
	for i, value := range s.unfinishedFills {
		f, p := s.codec.fills[i], s.progressOf(i, value)
		if value.progress == "" || f.change == nil {
			continue
		}
		status := statemachine.FillStatus{Name: f.name, Filled: p.Filled, Rows: max(p.Rows, p.Filled)}
		if p.Halted {
			status.Problem = s.tables.named(f.table).describeHalt(f, p, s.fillRuns[i].cause)
		}
		fills = append(fills, status)
	}
	return fills
}

func (t *table) describeHalt(f *FillField, p fillProgress, cause string) string {
	keyType, _ := tableTypes(t.field.typ)
	key := reflect.New(keyType).Elem()
	t.mustRead(decodeKey(p.Next, key))
	if cause == "" {
		cause = "its next attempt shows the cause"
	}
	return fmt.Sprintf("the fill %s has halted at the row %.200q of %s, and tries it again each minute; correct that row with a command, "+
		"or the function in a new version: %s", f.name, fmt.Sprint(key), t.path, cause)
}
