package typed

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
)

// A fieldCopy undoes the changes to the state's struct. Tables and timers are only references there.
type fieldCopy struct {
	saved reflect.Value
	// These locate the fields for which a shallow copy is not enough.
	cloned  [][]int // active fields, which get a deep copy
	ignored [][]int // inactive fields, whose values are not replicated

	elements int // those in cloned, as of the last Hash
}

func newFieldCopy(state *tree) *fieldCopy {
	c := &fieldCopy{saved: reflect.New(state.root.typ).Elem()}
	c.findShared(state.root, nil)
	return c
}

// findShared fills cloned and ignored for the node at the given field index.
func (c *fieldCopy) findShared(n *node, index []int) {
	if n.kind != reflect.Struct || n.path == "" {
		c.cloned = append(c.cloned, index)
		return
	}
	for _, f := range n.listed {
		switch inner := slices.Concat(index, f.index); {
		case f.timers || !sharesMemory(f.typ):
		case f.active:
			c.findShared(f.node, inner)
		default:
			c.ignored = append(c.ignored, inner)
		}
	}
}

// save copies the state. If the command runs on the copy, it finds no spare capacity and no shared memory, as after a restore.
// Otherwise a bad index could succeed at first, and be undone in a replay.
func (c *fieldCopy) save(root reflect.Value, runsOnCopy bool) {
	c.saved.Set(root)
	target := c.saved
	if runsOnCopy {
		target = root
	}
	for _, index := range c.cloned {
		target.FieldByIndex(index).Set(clone(root.FieldByIndex(index)))
	}
}

func (c *fieldCopy) restore(root reflect.Value) {
	for _, index := range c.ignored { // Half of a big.Int could be an invalid number.
		c.saved.FieldByIndex(index).Set(root.FieldByIndex(index))
	}
	root.Set(c.saved)
}

// Copies of these sizes take about half a millisecond, and a hundredth of that.
const (
	largeCopyElements = 1000
	largeCopyBytes    = 256 << 10
)

// measure counts the elements of the deep copy. c may be nil.
func (c *fieldCopy) measure(root reflect.Value) {
	if c == nil {
		return
	}
	c.elements = 0
	for _, index := range c.cloned {
		c.elements += countElements(root.FieldByIndex(index))
	}
}

// countElements returns the number of values in the maps and slices of v. Bytes do not count.
func countElements(v reflect.Value) (count int) {
	t := v.Type()
	encodesItself := t.PkgPath() != "" && isOpaque(t)
	switch {
	case isBytes(t), !sharesMemory(t), encodesItself:
	case t.Kind() == reflect.Struct:
		for i := range v.NumField() {
			if t.Field(i).IsExported() {
				count += countElements(v.Field(i))
			}
		}
	case t.Kind() == reflect.Map, t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
		count = v.Len()
		if sharesMemory(t.Elem()) && count < largeCopyElements {
			for _, element := range v.Seq2() {
				count += countElements(element)
			}
		}
	}
	return count
}

// largeCopyAdvice names a copy that slows each command.
func (s *State) largeCopyAdvice() []string {
	c, root := s.fieldCopy, s.codec.empty.Type()
	switch {
	case c == nil:
	case c.elements >= largeCopyElements:
		largest := slices.MaxFunc(c.cloned, func(a, b []int) int {
			return cmp.Compare(shallowLength(s.root.FieldByIndex(a)), shallowLength(s.root.FieldByIndex(b)))
		})
		return []string{fmt.Sprintf("commands are slow, because each first copies over %d elements of fields such as %s.%s; "+
			"move them into a table", largeCopyElements, root, root.FieldByIndex(largest).Name)}
	case root.Size() >= largeCopyBytes:
		return []string{fmt.Sprintf("commands are slow, because each first copies the %d KiB of %s; move its arrays into a table",
			root.Size()>>10, root)}
	}
	return nil
}

func shallowLength(v reflect.Value) int {
	if v.Kind() == reflect.Map || v.Kind() == reflect.Slice {
		return v.Len()
	}
	return 0
}

// ErrPanicked refuses a command whose function has hit a runtime error. The text is replicated, so it lacks the runtime's own,
// which can differ between builds.
var ErrPanicked = errors.New("the command has hit a bug in the application, and was undone; the server's log has the stack")

// UndoesAllFailures reports whether Execute also undoes a function that panics, or whose result is unusable.
func (s *State) UndoesAllFailures() bool { return s.fieldCopy != nil && !s.undoesOnlyErrors() }

// Execute runs a command's function, as UseTables does. If commands are atomic, an error leaves the state as it was.
func (s *State) Execute(function func() error) error {
	if s.fieldCopy == nil {
		return s.Change(function)
	}
	return s.executeAtomically(function)
}

// Change is like Execute, but never undoes anything.
func (s *State) Change(function func() error) error {
	if s.codec.fills != nil {
		s.openFills()
		defer s.closeFills(true)
	}
	return s.UseTables(true, function)
}

func (s *State) executeAtomically(function func() error) (err error) {
	if s.codec.fills != nil {
		s.openFills()
		defer func() { s.closeFills(err == nil) }()
	}
	log := &s.tables.undo
	for _, t := range s.timers {
		t.content().undo = log
	}
	s.fieldCopy.save(s.root, !s.undoesOnlyErrors())
	s.histories.save()
	log.begin()
	defer log.end()
	err = s.survive(function)
	if err != nil {
		s.fieldCopy.restore(s.root)
		log.revert()
		s.histories.revert()
	}
	return err
}

// survive is like UseTables, but returns ErrPanicked for a runtime error in the application's code
// (design/tables.md#panics).
func (s *State) survive(function func() error) (err error) {
	if s.undoesOnlyErrors() {
		return s.UseTables(true, function)
	}
	hasReturned := false
	defer func() {
		if hasReturned || s.tables.isRunning || !s.MaySurvive() {
			return
		}
		value := recover()
		switch {
		case isBug(value):
			s.panicked, err = cmp.Or(s.panicked, panics.NewError(value)), ErrPanicked
		case value != nil: // It is nil during runtime.Goexit.
			panics.Repeat(value)
		}
	}()
	err = s.UseTables(true, function)
	hasReturned = true
	return err
}

// TakePanic returns the first panic that was undone since its last call, with the stack, or nil.
func (s *State) TakePanic() error {
	err := s.panicked
	if err != nil {
		s.panicked = nil
	}
	return err
}

// timerRetry is how long a timer waits after its function has panicked. It decides results, so only a new level can change it.
const timerRetry = int64(time.Minute)

// Fire is like Execute, for the function of a timer that Expire has passed on at the cluster time now. It fails only by a
// panic, or at a write to a table. A timer has no caller, so Inspect reports the latter.
func (s *State) Fire(field int, key string, now int64, function func()) {
	var nextDue int64
	var isSetAgain bool
	earlyBefore, isFirstPanic := s.tables.earlyWrites, s.panicked == nil
	err := s.Execute(func() error {
		defer func() { nextDue, isSetAgain = s.timers[field].Due(key) }() // A failed write panics.
		function()
		return nil
	})
	s.tables.earlyTimerWrites += s.tables.earlyWrites - earlyBefore
	if err == nil || s.fieldCopy == nil {
		return
	}
	if errors.Is(err, ErrPanicked) { // A corrected release can then do the timer's work.
		s.timers[field].Set(key, now+timerRetry)
		if isFirstPanic {
			s.panicked = fmt.Errorf("the timer %.100q in %s.%s: %w", key, stateRoot, s.codec.timers[field].stored, s.panicked)
		}
		return
	}
	if isSetAgain { // Otherwise one failure would end a chain of batches.
		s.timers[field].Set(key, nextDue)
	}
	s.undoneTimer = cmp.Or(s.undoneTimer, fmt.Sprintf("the function of the timer %.100q in %s.%s has failed, and was undone: %v",
		key, stateRoot, s.codec.timers[field].stored, err))
}
