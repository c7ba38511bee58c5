package apply

import (
	"container/list"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/topics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// A query that may wait runs in the apply queue, even on a ConcurrentQuerier. So no batch can run after the machine answers
// "not yet" and before the query is added to the WaitList. On a view one can, so the list records the marks that such a
// query misses (design/server.md#waiting).

// WaiterLimit bounds the waiting queries of all groups of a server. It is safe for concurrent use.
type WaiterLimit struct {
	Max  int64
	used atomic.Int64
}

// take adds weight, which may be negative, to l.used. It refuses an increase that would exceed l.Max.
func (l *WaiterLimit) take(weight int64) error {
	if l.used.Add(weight) <= l.Max || weight <= 0 {
		return nil
	}
	l.used.Add(-weight)
	return fmt.Errorf("%w: this server has reached its limit of %d (sizes.waiters_max); wait on another server, "+
		"or raise the limit", wire.ErrTooManyWaiters, l.Max)
}

// WaitingQuery is a query that waits until the state machine has an answer. It also implements Completion, so that a
// failure before its first run ends it.
type WaitingQuery struct {
	owner *WaitList
	query []byte
	done  Completion

	// owner.mu guards these fields.
	ended  bool
	index  raft.Index    // the applied index at which the machine last answered "not yet"
	weight int64         // how much the query counts against the WaiterLimit; 0 until it first waits
	queue  *list.List    // the list that holds the query: owner.parked, owner.due, owner.running or nil
	place  *list.Element // its element in queue
	links  []topicLink   // its elements in owner.byTopic, while it is parked
}

type topicLink struct {
	key   topics.Key
	place *list.Element
}

// everyBatch is the key for queries that name no topic. Every executed batch wakes them.
const everyBatch topics.Key = 0

// WaitList holds the waiting queries of one Applier. Its methods are safe for concurrent use.
type WaitList struct {
	limit *WaiterLimit
	count atomic.Int64 // the number of queries that have begun to wait and have not ended
	// hasRunning is true unless the list running is empty.
	hasRunning atomic.Bool

	mu      sync.Mutex
	parked  list.List // queries that wait for a change, oldest first
	due     list.List // queries that must run again, in the order in which they were woken
	running list.List // queries that run, or are about to
	byTopic map[topics.Key]*list.List
	closed  error
	counts  WaitCounts

	changes uint64 // counts the calls of wakeTopics and wakeAll
	missed  missedMarks
}

// missedMarks has the values of WaitList.changes at which topics were last marked while a query was running.
type missedMarks struct {
	byTopic map[topics.Key]uint64
	all     uint64
}

// missedTopicsMax bounds missedMarks. Beyond it, every running query that has no answer runs again.
const missedTopicsMax = 4096

func (m *missedMarks) add(keys []topics.Key, change uint64) {
	if len(m.byTopic)+len(keys) > missedTopicsMax {
		*m = missedMarks{all: change}
		return
	}
	if m.byTopic == nil && len(keys) > 0 {
		m.byTopic = make(map[topics.Key]uint64)
	}
	for _, key := range keys {
		m.byTopic[key] = change
	}
}

// hasMissed reports whether a change after the given one would have woken a query for the named topics.
func (l *WaitList) hasMissed(names []string, after uint64) bool {
	if l.changes == after {
		return false
	}
	isMarked := func(name string) bool { return l.missed.byTopic[topics.KeyOf(name)] > after }
	return len(names) == 0 || l.missed.all > after || slices.ContainsFunc(names, isMarked)
}

func (l *WaitList) changeCount() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changes
}

// WaitCounts describes the waiting queries of a replica.
type WaitCounts struct {
	Waiting  int64
	Wakeups  uint64
	Returned uint64
	Refused  uint64
}

// Waiting returns the Applier's waiting queries. It is safe for concurrent use.
func (a *Applier) Waiting() *WaitList { return &a.waiting }

// NewQuery returns a query for RunWaiting. Do not modify query afterwards. done is called exactly once.
func (l *WaitList) NewQuery(query []byte, done Completion) *WaitingQuery {
	return &WaitingQuery{owner: l, query: query, done: done}
}

// Query returns the bytes of the query.
func (w *WaitingQuery) Query() []byte { return w.query }

// Complete ends the query with the given outcome, unless it has ended. It is safe for concurrent use.
func (w *WaitingQuery) Complete(result []byte, err error) {
	if w.end() {
		w.done.Complete(result, err)
	}
}

// HasEnded reports whether the query has its outcome. It is safe for concurrent use.
func (w *WaitingQuery) HasEnded() bool {
	w.owner.mu.Lock()
	defer w.owner.mu.Unlock()
	return w.ended
}

// end removes the query from its list, and reports whether the caller must complete it.
func (w *WaitingQuery) end() bool {
	w.owner.mu.Lock()
	defer w.owner.mu.Unlock()
	return w.owner.endLocked(w)
}

func (l *WaitList) endLocked(w *WaitingQuery) bool {
	if w.ended {
		return false
	}
	w.ended = true
	l.move(w, nil)
	if w.weight > 0 {
		l.limit.used.Add(-w.weight)
		if l.count.Add(-1) == 0 {
			l.byTopic = nil // Release the map, because its memory never shrinks.
		}
	}
	return true
}

// move removes a query from l.byTopic and from its current queue. If to is not nil, it appends the query there.
func (l *WaitList) move(w *WaitingQuery, to *list.List) {
	for _, link := range w.links {
		others := l.byTopic[link.key]
		others.Remove(link.place)
		if others.Len() == 0 {
			delete(l.byTopic, link.key)
		}
	}
	w.links = nil
	if w.queue != nil {
		w.queue.Remove(w.place)
	}
	w.queue, w.place = to, nil
	if to != nil {
		w.place = to.PushBack(w)
	}
	if hasRunning := l.running.Len() > 0; hasRunning != l.hasRunning.Load() {
		l.hasRunning.Store(hasRunning)
		l.missed = missedMarks{}
	}
}

// park makes a query wait for a change to the named topics. index and changes describe the state that it has read. After
// an error, the caller must end the query.
func (l *WaitList) park(w *WaitingQuery, index raft.Index, changes uint64, names []string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w.ended {
		return nil
	}
	if l.closed != nil {
		return &wire.ReturnedError{Cause: l.closed, Index: index}
	}
	weight := int64(wire.WaiterWeight(len(w.query), len(names)))
	if err := l.limit.take(weight - w.weight); err != nil {
		l.counts.Refused++
		return err
	}
	if w.weight == 0 {
		l.count.Add(1)
	}
	w.weight, w.index = weight, index
	if l.hasMissed(names, changes) {
		l.move(w, &l.due)
		l.counts.Wakeups++
		return nil
	}
	l.move(w, &l.parked)
	for _, name := range names {
		l.link(w, topics.KeyOf(name))
	}
	if len(names) == 0 {
		l.link(w, everyBatch)
	}
	return nil
}

func (l *WaitList) link(w *WaitingQuery, key topics.Key) {
	if l.byTopic == nil {
		l.byTopic = make(map[topics.Key]*list.List)
	}
	others := l.byTopic[key]
	if others == nil {
		others = list.New()
		l.byTopic[key] = others
	}
	w.links = append(w.links, topicLink{key, others.PushBack(w)})
}

// wakeTopics moves a query to l.due if it waits for one of the given topics, or has named no topic.
func (l *WaitList) wakeTopics(keys []topics.Key) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changes++
	if l.running.Len() > 0 {
		l.missed.add(keys, l.changes)
	}
	for _, key := range keys {
		l.wakeList(l.byTopic[key])
	}
	l.wakeList(l.byTopic[everyBatch])
}

func (l *WaitList) wakeAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changes++
	l.missed = missedMarks{all: l.changes}
	l.wakeList(&l.parked)
}

func (l *WaitList) wakeList(queries *list.List) {
	for queries != nil && queries.Len() > 0 {
		l.move(queries.Front().Value.(*WaitingQuery), &l.due)
		l.counts.Wakeups++
	}
}

// Any reports whether a query waits.
func (l *WaitList) Any() bool { return l.count.Load() > 0 }

// Due returns the number of queries that must run again.
func (l *WaitList) Due() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.due.Len()
}

// NextDue returns the query that has been due for the longest time, or nil. The caller must pass it to RunWaiting.
func (l *WaitList) NextDue() *WaitingQuery {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.due.Len() == 0 {
		return nil
	}
	w := l.due.Front().Value.(*WaitingQuery)
	l.move(w, &l.running) // Let GiveBack find the query even if the machine hangs while running it.
	return w
}

// Start must precede a query's first run on a view. Call it in the apply queue.
func (l *WaitList) Start(w *WaitingQuery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !w.ended {
		l.move(w, &l.running)
	}
}

// Done returns the Completion that NewQuery has got.
func (w *WaitingQuery) Done() Completion { return w.done }

// Returned returns the error with which the query can continue elsewhere, without reading an older state.
func (w *WaitingQuery) Returned(why error) error {
	w.owner.mu.Lock()
	defer w.owner.mu.Unlock()
	return w.returnedLocked(why)
}

func (w *WaitingQuery) returnedLocked(why error) error {
	if w.weight == 0 { // It has not waited here, so only its caller knows what it has read.
		return why
	}
	return &wire.ReturnedError{Cause: why, Index: w.index}
}

// GiveBack removes one waiting query, and returns its Completion and an error whose cause is why. The caller must
// complete done with err. If no query waits, done is nil.
func (l *WaitList) GiveBack(why error) (done Completion, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var w *WaitingQuery
	for _, queue := range [...]*list.List{&l.running, &l.parked, &l.due} {
		if queue.Len() > 0 {
			w = queue.Front().Value.(*WaitingQuery)
		}
	}
	if w == nil {
		return nil, nil
	}
	l.endLocked(w)
	l.counts.Returned++
	return w.done, w.returnedLocked(why)
}

// Close stops further queries from waiting. A query that would have to wait fails instead, with why as the cause.
func (l *WaitList) Close(why error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = why
}

// Counts returns the current counters.
func (l *WaitList) Counts() WaitCounts {
	l.mu.Lock()
	defer l.mu.Unlock()
	counts := l.counts
	counts.Waiting = l.count.Load()
	return counts
}

// RunWaiting runs a query, and either completes it or makes it wait. It returns the error of the query, if any.
func (a *Applier) RunWaiting(w *WaitingQuery) error {
	return w.run(a.Applied(), a.waiting.changeCount(), a.runQuery)
}

// run is RunWaiting on the state after the entry applied, and after the given number of WaitList.changes.
func (w *WaitingQuery) run(applied raft.Index, changes uint64, query func([]byte) ([]byte, error)) error {
	l := w.owner
	l.mu.Lock()
	ended, seen := w.ended, w.index
	l.mu.Unlock()
	if ended {
		return nil
	}
	result, err := []byte(nil), errStateOlder
	if applied >= seen {
		result, err = query(w.query)
	}
	var notYet *statemachine.NotYetError
	switch {
	case errors.As(err, &notYet):
		if err = l.park(w, applied, changes, notYet.Topics); err == nil {
			return nil
		}
	case err != nil && wire.ClassOf(err) == wire.ClassRefused:
		err = &wire.ReturnedError{Cause: err, Index: seen}
	}
	if w.end() {
		CompleteAt(w.done, applied, result, err)
	}
	return err
}

// errStateOlder ends a waiting query that has already read a newer state than the current one. That can happen after
// `oarlock state replace`, which may install an older snapshot.
var errStateOlder = fmt.Errorf("%w: its state was replaced with an older one", wire.ErrBehind)

// markedTopics returns the set in which the machine marks changed topics, or nil if it does not mark topics.
func (a *Applier) markedTopics() *topics.Set {
	if marker, ok := a.machine.(statemachine.TopicMarker); ok {
		return (*topics.Set)(marker.MarkedTopics())
	}
	return nil
}

// beginMarks reports whether any query is waiting. If so, it starts to record the topics that the machine marks.
func (a *Applier) beginMarks() bool {
	// A query on a view is counted before it leaves the running ones, so this order misses none.
	if !a.waiting.hasRunning.Load() && !a.waiting.Any() {
		return false
	}
	if marks := a.markedTopics(); marks != nil {
		marks.Begin()
	}
	return true
}

// wakeMarked wakes the queries whose topics were marked since beginMarks.
func (a *Applier) wakeMarked() {
	if marks := a.markedTopics(); marks != nil {
		if keys, all := marks.End(); !all {
			a.waiting.wakeTopics(keys)
			return
		}
	}
	a.waiting.wakeAll()
}
