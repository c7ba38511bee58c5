package pebblestate

import (
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/tidwall/btree"

	"github.com/oarlock/oarlock/internal/rows"
)

// gapView has the gaps of the state that one scan sees. The zero value has none, and records none.
type gapView struct {
	set        *gapSet
	gaps, kept btree.Map[string, string]
	inserts    uint64 // how many of the set's inserts the scan sees
}

// view returns the gaps for a scan that begins before the next write to its range.
func (s *gapSet) view() gapView {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := gapView{set: s, inserts: s.inserts}
	if s.gaps.Len() > 0 {
		v.gaps, v.kept = *s.gaps.Copy(), *s.kept.Copy()
	}
	return v
}

// A walk visits the keys in the range [lower, upper). It reads the gaps from memory, and the stretches between them from
// Pebble. There it records new gaps. Its methods return false if the walk must end.
type walk struct {
	gapView
	lower, upper string
	visit        func(key, value []byte) bool

	cursor *pebble.Iterator
	steps  int    // the cursor's steps up to the latest call of passed
	kv     []byte // holds a kept key and its value for visit
}

// scan passes the keys of a span and their values to visit, until that returns false. The span must have an end. The slices
// are read-only, and valid until visit returns.
func (v gapView) scan(reader pebble.Reader, span rows.Span, visit func(key, value []byte) bool) (err error) {
	w := walk{gapView: v, lower: string(span.From), upper: string(span.To), visit: visit}
	if w.lower >= w.upper {
		return nil
	}
	if w.cursor, err = reader.NewIter(&pebble.IterOptions{LowerBound: span.From, UpperBound: span.To}); err != nil {
		return err
	}
	defer func() { err = w.cursor.Close() }() // Close returns the error that ended the walk, if any.
	if span.Backward {
		w.backward()
	} else {
		w.forward()
	}
	return nil
}

func (w *walk) forward() {
	for at := w.lower; at < w.upper; {
		from, to := gapAfter(&w.gaps, at)
		if to == "" {
			from, to = w.upper, w.upper
		}
		from, to = min(max(from, at), w.upper), min(to, w.upper)
		if at < from && !w.ascendStored(at, from) {
			return
		}
		if !w.ascendKept(from, to) {
			return
		}
		at = to
	}
}

func (w *walk) ascendKept(from, to string) (more bool) {
	more = true
	w.kept.Ascend(from, func(key, value string) bool {
		if key >= to {
			return false
		}
		more = w.visitKept(key, value)
		return more
	})
	return more
}

func (w *walk) ascendStored(from, to string) bool {
	rest, limit := []byte(from), []byte(to) // rest follows the last visited key
	state := w.cursor.SeekGEWithLimit(rest, limit)
	for state == pebble.IterValid && string(w.cursor.Key()) < to { // Pebble may return a key beyond the limit.
		w.passed(rest, w.cursor.Key(), false)
		rest = append(append(rest[:0], w.cursor.Key()...), 0)
		if !w.visitStored() {
			return false
		}
		if string(rest) == to { // Next would step over all old values of the key.
			return true
		}
		state = w.cursor.NextWithLimit(limit)
	}
	return w.passed(rest, limit, string(rest) == from)
}

func (w *walk) backward() {
	for at := w.upper; at > w.lower; {
		from, to := gapBefore(&w.gaps, at)
		from, to = max(from, w.lower), max(min(to, at), w.lower)
		if to < at && !w.descendStored(to, at) {
			return
		}
		if !w.descendKept(from, to) {
			return
		}
		at = from
	}
}

func (w *walk) descendKept(from, to string) (more bool) {
	more = true
	w.kept.Descend(to, func(key, value string) bool {
		if key < from {
			return false
		}
		if key < to {
			more = w.visitKept(key, value)
		}
		return more
	})
	return more
}

func (w *walk) descendStored(from, to string) bool {
	rest, limit := []byte(to), []byte(from) // rest is the last visited key
	var after []byte
	visit := func() bool {
		after = append(append(after[:0], w.cursor.Key()...), 0)
		w.passed(after, rest, false)
		rest = append(rest[:0], w.cursor.Key()...)
		return w.visitStored()
	}
	// Going backward, Pebble meets a key's oldest value first. If there are many, an earlier walk has recorded a gap that
	// begins just after the key. So seek that key from the front.
	end := to
	if last, ok := strings.CutSuffix(to, "\x00"); ok && last >= from {
		isFound := w.cursor.SeekGEWithLimit([]byte(last), []byte(to)) == pebble.IterValid && string(w.cursor.Key()) == last
		if w.cursor.Error() != nil {
			return false
		}
		if isFound && !visit() {
			return false
		}
		end = last
	}
	state := w.cursor.SeekLTWithLimit([]byte(end), limit)
	for state == pebble.IterValid && string(w.cursor.Key()) >= from { // Pebble may return a key beyond the limit.
		if !visit() {
			return false
		}
		state = w.cursor.PrevWithLimit(limit)
	}
	return w.passed(limit, rest, string(rest) == to)
}

// passed follows a move of the cursor that has found nothing in the range [from, to). isStretch is true if that is a whole
// stretch. It returns false after an error, which the next seek would forget.
func (w *walk) passed(from, to []byte, isStretch bool) bool {
	if w.cursor.Error() != nil {
		return false
	}
	stats, before := w.cursor.Stats(), w.steps
	w.steps = stats.ForwardStepCount[pebble.InternalIterCall] + stats.ReverseStepCount[pebble.InternalIterCall]
	// An empty stretch beside a gap only makes that gap longer, and saves a seek.
	extendsGap := isStretch && (string(from) != w.lower || string(to) != w.upper)
	if w.set != nil && (extendsGap || w.steps-before >= w.set.stepsMin) {
		w.set.record(string(from), string(to), w.inserts)
	}
	return true
}

// Both of these methods clip the slices, so that an append cannot overwrite other data.

func (w *walk) visitKept(key, value string) bool {
	w.kv = append(append(w.kv[:0], key...), value...)
	return w.visit(slices.Clip(w.kv[:len(key)]), slices.Clip(w.kv[len(key):]))
}

func (w *walk) visitStored() bool {
	value, err := w.cursor.ValueAndErr() // The cursor keeps the error.
	return err == nil && w.visit(slices.Clip(w.cursor.Key()), slices.Clip(value))
}
