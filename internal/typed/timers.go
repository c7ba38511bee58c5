package typed

import (
	"cmp"
	"container/heap"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// Timers is the underlying type of oarlock.Timers. The codec stores it as a map from keys to cluster times. As with a
// map, copies refer to the same data.
type Timers struct{ queue *timerQueue }

var timersType = reflect.TypeFor[Timers]()

func isTimers(t reflect.Type) bool { return t.Kind() == reflect.Struct && t.ConvertibleTo(timersType) }

// timersIn returns the timers in an addressable value.
func timersIn(v reflect.Value) *Timers {
	return v.Addr().Convert(reflect.PointerTo(timersType)).Interface().(*Timers)
}

type timerQueue struct {
	due map[string]int64
	// order is a heap of the timers, built at its first use. It contains every timer in the map due, and may contain
	// stale entries for timers that were stopped or rescheduled.
	order timerHeap
	undo  *undoLog // nil until an atomic function runs

	pasts timerPasts
	past  *timerPast // takes the place of all other fields in a View
}

type timer struct {
	due int64
	key string
	set int // the index in State.timers of the Timers that holds this timer
}

func compareTimers(a, b timer) int {
	return cmp.Or(cmp.Compare(a.due, b.due), cmp.Compare(a.set, b.set), strings.Compare(a.key, b.key))
}

type timerHeap []timer

func (h timerHeap) Len() int           { return len(h) }
func (h timerHeap) Less(i, j int) bool { return h[i].due < h[j].due }
func (h timerHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *timerHeap) Push(t any)        { *h = append(*h, t.(timer)) }

func (h *timerHeap) Pop() any {
	last := len(*h) - 1
	(*h)[last], *h = timer{}, (*h)[:last]
	return nil
}

// content returns the queue, which it creates if necessary.
func (t *Timers) content() *timerQueue {
	if t.queue == nil {
		t.queue = &timerQueue{}
	}
	return t.queue
}

func (t *Timers) clone() Timers {
	if t.queue == nil {
		return Timers{&timerQueue{}}
	}
	return Timers{&timerQueue{due: maps.Clone(t.queue.due)}}
}

// Set starts a timer, or changes its due time if it exists.
func (t *Timers) Set(key string, due int64) {
	q := t.content()
	q.undo.recordTimer(q, key)
	q.write(key, timerValue{due, true})
	// Discard the heap if most of its entries are stale; earliest rebuilds it. Otherwise it would grow with every renewal
	// of a long lease.
	if len(q.order) > 2*len(q.due)+16 {
		q.order = nil
	} else if q.order != nil {
		heap.Push(&q.order, timer{due: due, key: key})
	}
}

// Stop removes a timer, if it exists.
func (t *Timers) Stop(key string) {
	q := t.content()
	q.undo.recordTimer(q, key)
	q.write(key, timerValue{})
}

// Due returns the cluster time at which a timer fires, and whether the timer exists.
func (t *Timers) Due(key string) (due int64, ok bool) {
	q := t.content()
	if q.past != nil {
		return q.past.due(key)
	}
	due, ok = q.due[key]
	return due, ok
}

func (t *Timers) has(x timer) bool {
	due, ok := t.Due(x.key)
	return ok && due == x.due
}

// earliest returns the timer that is due first, and leaves it at the top of the heap.
func (t *Timers) earliest() (_ timer, ok bool) {
	q := t.content()
	if len(q.due) == 0 {
		q.order = nil
		return timer{}, false
	}
	if q.order == nil {
		for key, due := range q.due {
			q.order = append(q.order, timer{due: due, key: key})
		}
		heap.Init(&q.order)
	}
	for !t.has(q.order[0]) {
		heap.Pop(&q.order)
	}
	return q.order[0], true
}

// A timersField is a field of the state whose type is Timers.
type timersField struct {
	name, stored string
	index        int
}

// timersFields returns the Timers fields of a state type. It sorts them by stored name, so reordering or renaming fields
// does not change the order.
func timersFields(root reflect.Type) (fields []timersField) {
	if root.Kind() != reflect.Struct {
		return nil
	}
	for f := range root.Fields() {
		if isTimers(f.Type) {
			fields = append(fields, timersField{f.Name, storedName(f), f.Index[0]})
		}
	}
	slices.SortFunc(fields, func(a, b timersField) int { return strings.Compare(a.stored, b.stored) })
	return fields
}

// TimersFields returns the Go names of the state's fields that hold timers.
func (c *Codec) TimersFields() (names []string) {
	for _, f := range c.timers {
		names = append(names, f.name)
	}
	return names
}

// activeTimers yields the Timers fields that are in the active schema. It skips the other fields, because snapshots
// omit them, so not every replica has their timers.
func (s *State) activeTimers(yield func(int, *Timers) bool) {
	for i, f := range s.codec.timers {
		if s.trees.state.root.byName[f.stored].active && !yield(i, s.timers[i]) {
			return
		}
	}
}

// NextDue returns the cluster time at which the next timer fires, or a fill has its next batch. ok is false if there is neither.
func (s *State) NextDue() (due int64, ok bool) {
	due, ok = s.nextBatchDue()
	for _, t := range s.activeTimers {
		if first, has := t.earliest(); has && (!ok || first.due < due) {
			due, ok = first.due, true
		}
	}
	return due, ok
}

// Expire removes the timers that are due, and calls fire for each. The first argument of fire is a position in
// TimersFields. If fire sets a timer that is already due, the timer is postponed to now+1, so Expire always terminates.
func (s *State) Expire(now int64, fire func(field int, key string)) {
	var due []timer
	for i, t := range s.activeTimers {
		for first, ok := t.earliest(); ok && first.due <= now; first, ok = t.earliest() {
			due = append(due, timer{first.due, first.key, i})
			t.Stop(first.key)
		}
	}
	for _, x := range due { // Put the timers back, so that fire can see, reschedule or stop the later ones.
		s.timers[x.set].Set(x.key, x.due)
	}
	slices.SortFunc(due, compareTimers)
	for _, x := range due {
		if t := s.timers[x.set]; t.has(x) {
			s.used = true
			t.Stop(x.key)
			fire(x.set, x.key)
		}
	}
	if due == nil {
		return
	}
	for _, t := range s.activeTimers {
		for first, ok := t.earliest(); ok && first.due <= now; first, ok = t.earliest() {
			t.Set(first.key, now+1)
		}
	}
}
