package typed

import (
	"cmp"
	"reflect"
	"runtime"
	"sync"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/watch"
)

// A query on a view gets a State of its own, a *reader*, whose tables have frozen trees. So tables need no second
// implementation, and share no buffers between goroutines (design/server.md#views).

// HasViews reports whether a shallow copy of the state's struct is enough for a View.
func (s *State) HasViews() bool {
	root := s.codec.empty.Type()
	return root.Kind() == reflect.Struct && !methodSetOf(root).any() && s.codec.sharedField() == ""
}

// A View is the state of one moment. Any number of goroutines may read it, while the state changes.
type View struct {
	shared *viewShare
	codec  *Codec
	level  uint64
	items  []string
	trees  *trees

	resultBytesMax int

	root   reflect.Value
	store  rows.Store
	tables []tableContent
	moment rows.Moment
	pasts  []*timerPast

	histories []*watch.Past // one for each table; nil if the model has no watch
}

// viewShare is what the views of one State have in common.
type viewShare struct {
	readers sync.Pool // of *State
	tables  []*table  // those of the State; a reader uses only their constant fields

	mu    sync.Mutex
	notes []indexNotes // what readers have found, for each table
}

// View requires HasViews. Its time depends only on the state's type.
func (s *State) View() *View {
	if s.views == nil {
		s.views = &viewShare{tables: s.tables.tables, notes: make([]indexNotes, len(s.tables.tables))}
	}
	v := &View{
		shared: s.views, codec: s.codec, level: s.level, items: s.items, trees: s.trees, resultBytesMax: s.tables.resultBytesMax,
		root: reflect.New(s.root.Type()).Elem(), store: s.tables.store, tables: make([]tableContent, len(s.tables.tables)),
	}
	v.root.Set(s.root)
	if s.topics != nil { // The copy would share the buffer of the marks.
		v.root.Field(topicsField(s.root.Type())).SetZero()
	}
	for i, f := range s.codec.timers {
		past := s.timers[i].content().openPast()
		v.pasts = append(v.pasts, past)
		*timersIn(v.root.Field(f.index)) = Timers{&timerQueue{past: past}}
	}
	for i, t := range s.tables.tables {
		v.tables[i] = t.freeze(&v.moment)
		if s.codec.watched != nil {
			v.histories = append(v.histories, t.watchedPast())
		}
	}
	return v
}

// freeze leaves out the trees that no method reads: those of an empty table, and those for cut entries if there are none.
func (c *tableContent) freeze(at *rows.Moment) tableContent {
	frozen := tableContent{codec: c.codec, count: c.count, hasCutEntries: c.hasCutEntries}
	if c.count > 0 {
		indexes := c.indexes
		if !c.hasCutEntries {
			indexes = indexes[:len(indexes)/2]
		}
		frozen.tree, frozen.indexes = c.tree.Freeze(at), make([]rows.Tree, len(indexes))
		for i, index := range indexes {
			frozen.indexes[i] = index.Freeze(at)
		}
	}
	return frozen
}

// Close lets the state overwrite what the view has kept. Call it once, after all readers were returned.
func (v *View) Close() {
	v.moment.Close()
	for _, past := range v.pasts {
		past.close()
	}
}

// Borrow returns a reader: a State for one goroutine, which only queries may use. Pass it to Return afterwards. Unless
// caller is nil, its departure ends the function of UseTables at a read of a table.
func (v *View) Borrow(caller Caller) *State {
	reader, ok := v.shared.readers.Get().(*State)
	if !ok {
		reader = v.newReader()
	}
	if reader.readerOf != v {
		v.bind(reader)
	}
	reader.tables.caller = caller
	return reader
}

func (v *View) newReader() *State {
	reader := &State{codec: v.codec, root: reflect.New(v.root.Type()).Elem()}
	reader.tables.givesWay = true
	for _, t := range v.shared.tables {
		reader.tables.tables = append(reader.tables.tables, &table{set: &reader.tables, field: t.field, path: t.path, indexers: t.indexers})
	}
	return reader
}

func (v *View) bind(reader *State) {
	reader.readerOf, reader.level, reader.items, reader.trees = v, v.level, v.items, v.trees
	reader.tables.level, reader.tables.store, reader.tables.broken = v.level, v.store, nil
	reader.LimitResults(v.resultBytesMax)
	reader.root.Set(v.root)
	for i, t := range reader.tables.tables {
		own := t.codec
		t.tableContent = v.tables[i]
		t.codec = t.codec.forReader(own)
		if v.histories != nil {
			t.past = v.histories[i]
		}
		*handleIn(t.field.of(reader.root)) = t
	}
	reader.value, reader.view = v.codec.valueOf(reader.root), nil
}

// Return takes a reader back, and keeps what it has found for Inspect.
func (v *View) Return(reader *State) {
	for i, t := range reader.tables.tables {
		if t.indexNotes != (indexNotes{}) {
			v.shared.mu.Lock()
			v.shared.notes[i].add(t.indexNotes)
			v.shared.mu.Unlock()
			t.indexNotes = indexNotes{}
		}
	}
	reader.tables.caller = nil
	v.shared.readers.Put(reader)
}

// indexNotes are texts for the status. Each describes the first event of its kind.
type indexNotes struct {
	indexFault      string // a function of an index that has panicked or is not pure
	undeclaredIndex string // a loop over an index that is not among the table's indexers
}

func (n *indexNotes) add(other indexNotes) {
	n.indexFault, n.undeclaredIndex = cmp.Or(n.indexFault, other.indexFault), cmp.Or(n.undeclaredIndex, other.undeclaredIndex)
}

// adoptReadersNotes gives the tables the notes of their readers.
func (s *State) adoptReadersNotes() {
	if s.views == nil {
		return
	}
	s.views.mu.Lock()
	defer s.views.mu.Unlock()
	for i, t := range s.tables.tables {
		t.indexNotes.add(s.views.notes[i])
	}
}

const (
	// rowsPerYield rows take about 50 µs.
	rowsPerYield = 256
	// rowsPerCallerCheck is lower, because a query may do slow work for each row.
	rowsPerCallerCheck = 32
)

// A Caller is an apply.Caller, which this package may not import.
type Caller interface{ Departure() error }

// giveWay must precede each read of a row. It lets commands and heartbeats run beside long queries, each of which Go would
// otherwise preempt only after 10 ms. It also ends a query whose caller has left.
func (s *tableSet) giveWay() {
	if s.givesWay {
		s.countRead()
	}
}

func (s *tableSet) countRead() {
	s.rowsRead++
	if s.rowsRead%rowsPerYield == 0 {
		runtime.Gosched()
	}
	if s.rowsRead%rowsPerCallerCheck != 0 || s.caller == nil {
		return
	}
	if err := s.caller.Departure(); err != nil && isInGuardTables() {
		s.failure = err
		panic(err)
	}
}

// isInGuardTables is false on a goroutine that a query has started. A panic there would end the process.
func isInGuardTables() bool {
	guard := runtime.FuncForPC(reflect.ValueOf((*State).guardTables).Pointer()).Name()
	var callers [64]uintptr
	for skip, n := 0, len(callers); n == len(callers); skip += n {
		n = runtime.Callers(skip, callers[:])
		frames := runtime.CallersFrames(callers[:n])
		for frame, _ := frames.Next(); frame.PC != 0; frame, _ = frames.Next() {
			if frame.Function == guard {
				return true
			}
		}
	}
	return false
}
