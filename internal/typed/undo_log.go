package typed

import "slices"

// An undoLog has what an atomic function has replaced in tables and timers (design/tables.md#the-undo). Indexes need
// no records, because they follow the rows.
type undoLog struct {
	recording bool
	timers    []timerChange // oldest first
	tables    []tableChange // oldest first
	space     []byte        // for the keys and rows in tables
}

// A timerChange has what a Set or a Stop has replaced.
type timerChange struct {
	queue   *timerQueue
	key     string
	due     int64
	existed bool
}

// A tableChange has a replaced row, or else the content of a table before Clear.
type tableChange struct {
	table    *table
	key, row []byte // row is nil if the key was new
	cleared  *clearedTable
}

type clearedTable struct {
	tableContent
	sums []columnSums // one for each column of the codec
}

func (l *undoLog) begin() { l.recording = true }

// recordTimer must precede each change of a timer. l may be nil.
func (l *undoLog) recordTimer(q *timerQueue, key string) {
	if l != nil && l.recording {
		due, existed := q.due[key]
		l.timers = append(l.timers, timerChange{q, key, due, existed})
	}
}

// recordRow must precede each change of the row under t.key. old is nil if there is none.
func (l *undoLog) recordRow(t *table, old []byte) {
	if !l.recording {
		return
	}
	start := len(l.space)
	l.space = append(append(l.space, t.key...), old...)
	change := tableChange{table: t, key: l.space[start : start+len(t.key)]}
	if old != nil {
		change.row = l.space[start+len(t.key):]
	}
	l.tables = append(l.tables, change)
}

// retireContent drops the rows of a table that is being cleared, but only once no undo can need them.
func (l *undoLog) retireContent(t *table) {
	cleared := &clearedTable{tableContent: t.tableContent}
	if !l.recording {
		cleared.drop()
		return
	}
	for _, c := range t.codec.columns {
		cleared.sums = append(cleared.sums, c.columnSums)
	}
	l.tables = append(l.tables, tableChange{table: t, cleared: cleared})
}

// revert undoes all recorded changes. end must follow.
func (l *undoLog) revert() {
	l.recording = false
	for _, change := range slices.Backward(l.timers) {
		if timers := (Timers{change.queue}); change.existed {
			timers.Set(change.key, change.due)
		} else {
			timers.Stop(change.key)
		}
	}
	for _, change := range slices.Backward(l.tables) {
		change.revert()
	}
}

func (c tableChange) revert() {
	t := c.table
	if c.cleared != nil {
		t.tableContent, c.cleared.tableContent = c.cleared.tableContent, t.tableContent // end drops the newer content.
		for i, column := range t.codec.columns {
			column.columnSums = c.cleared.sums[i]
		}
		return
	}
	t.key = append(t.key[:0], c.key...)
	if c.row != nil {
		t.mustRead(t.codec.add(t.key, c.row))
	}
	t.replace(t.stored(), c.row)
}

// end forgets the changes.
func (l *undoLog) end() {
	for _, change := range l.tables {
		if change.cleared != nil {
			change.cleared.drop()
		}
	}
	l.recording, l.timers, l.tables, l.space = false, emptied(l.timers), emptied(l.tables), emptied(l.space)
}

// keptElementsMax is the capacity of the largest buffer that is kept for the next call.
const keptElementsMax = 16 << 10

func emptied[T any](buffer []T) []T {
	if cap(buffer) > keptElementsMax {
		return nil
	}
	clear(buffer)
	return buffer[:0]
}
