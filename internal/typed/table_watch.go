package typed

import (
	"errors"
	"fmt"
	"iter"
	"reflect"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/watch"
	"github.com/oarlock/oarlock/statemachine"
)

// A WatchRequest is a query of a watch.
type WatchRequest struct {
	Table         string // the result of DeclareWatch
	After         string
	Waits, HasOld bool
}

// Watch answers a query of a watch. It appends to changes, which is a slice of oarlock.Change.
func (s *Selection) Watch(r WatchRequest, changes reflect.Value) (watch.Answer, error) {
	t := s.table
	if t == nil || t.path != r.Table || t.set.isLone || s.indexer != nil || s.span.Backward {
		return watch.Answer{}, fmt.Errorf("the function of the watch must return an ascending range of the table %s, without an index", r.Table)
	}
	past := t.watchedPast()
	if past == nil {
		return watch.Answer{}, errors.New("a watch needs a server that runs the model itself, and not inside another state machine")
	}
	batch := &changeBatch{table: t, changes: changes, hasOld: r.HasOld, budget: newPageBudget(t)}
	batch.bytesMax = batch.budget.left
	answer, err := past.Read(watch.Request{Span: s.span, After: r.After, Waits: r.Waits, List: t.rowsIn}, batch)
	if answer.Topics != nil {
		err = statemachine.NotYet(answer.Topics...)
	}
	return answer, err
}

// rowsIn also works on an inactive or a frozen table, which has no tree while it is empty.
func (t *table) rowsIn(span rows.Span) iter.Seq2[[]byte, []byte] {
	if t.count == 0 {
		return func(func(_, _ []byte) bool) {}
	}
	return t.tree.Range(span)
}

// The positions of the fields in oarlock.Change.
const (
	changeIndex = iota
	changeKey
	changeRow
	changeDeleted
	changeOld
	changeHasOld
	changeTooLarge
)

// changeOverheadBytes is what a change takes in a result, apart from its key and its rows.
const changeOverheadBytes = 64

// A changeBatch is the watch.Batch of a query. It decodes the rows, and measures them as a page does.
type changeBatch struct {
	table    *table
	changes  reflect.Value
	hasOld   bool
	budget   *pageBudget
	bytesMax int // half of the limit on results
}

// Add implements watch.Batch.
func (b *changeBatch) Add(index uint64, key, old, row []byte) bool {
	t, c := b.table, reflect.New(b.changes.Type().Elem()).Elem()
	t.set.giveWay()
	t.mustRead(decodeKey(key, c.Field(changeKey)))
	if len(row) > 0 {
		t.mustRead(t.codec.decode(row, c.Field(changeRow)))
	}
	hasOld := b.hasOld && len(old) > 0
	if hasOld {
		t.mustRead(t.codec.decode(old, c.Field(changeOld)))
	}
	b.budget.left -= changeOverheadBytes
	b.budget.take(c.Field(changeKey), c.Field(changeRow))
	if fits := b.budget.take(c.Field(changeKey), c.Field(changeOld)); !fits && b.changes.Len() > 0 {
		return false
	}
	// A single change may have three quarters of the limit. The rest is for the position, which can hold two keys.
	if -b.budget.left > b.bytesMax/2 {
		c.Field(changeRow).SetZero()
		c.Field(changeOld).SetZero()
		c.Field(changeTooLarge).SetBool(true)
		hasOld = false
	}
	c.Field(changeIndex).SetUint(index)
	c.Field(changeDeleted).SetBool(len(row) == 0)
	c.Field(changeHasOld).SetBool(hasOld)
	b.changes.Set(reflect.Append(b.changes, c))
	return true
}

// IsHalfFull implements watch.Batch.
func (b *changeBatch) IsHalfFull() bool { return b.budget.left < b.bytesMax/2 }
