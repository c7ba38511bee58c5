package oarlock

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/typed"
)

// Timers is a set of replicated timers, each with a key. Make it a field of a model's state, and pass the field's name
// to Model.OnTimer. The zero value has no timers. Timers count cluster time (see Entry).
type Timers typed.Timers

// Set starts the timer with the given key, or reschedules it. The timer is due at the cluster time entry.Time + after.
func (t *Timers) Set(entry Entry, key string, after time.Duration) {
	(*typed.Timers)(t).Set(key, entry.Time+min(int64(after), math.MaxInt64-max(entry.Time, 0)))
}

// Stop removes the timer with the given key, if there is one.
func (t *Timers) Stop(key string) { (*typed.Timers)(t).Stop(key) }

// Due returns the cluster time at which a timer fires. ok is false if it has fired, or was stopped or never set.
func (t *Timers) Due(key string) (nanos int64, ok bool) { return (*typed.Timers)(t).Due(key) }

// OnTimer sets the function to call when a timer in the named field of the state expires. It must be as deterministic as
// apply. Its entry has only an Index and a Time. OnTimer returns m. Call it before New, once for each such field.
//
// In an atomic model, a function that hits a runtime error is undone, and its timer fires again a minute later.
//
// Timers fire in the order of their times, and before any command of the same or a later time. So apply never sees
// a lease that has run out. A query may see one until the leader has appended the next entry.
func (m *Model[S, C, R]) OnTimer(field string, fire func(state S, entry Entry, key string)) *Model[S, C, R] {
	m.core.requireUnused("Model.OnTimer")
	fields := m.core.codec.TimersFields()
	i := slices.Index(fields, field)
	if i < 0 {
		panic(fmt.Sprintf("oarlock: Model.OnTimer: the state has no field %q of type oarlock.Timers; it has %q", field, fields))
	}
	m.core.onTimer[i] = nil
	if fire != nil {
		m.core.onTimer[i] = func(state any, entry Entry, key string) { fire(state.(S), entry, key) }
	}
	return m
}

// timedMachine is the state machine of a model that has timers or fills. Other models must not implement Scheduled, because the
// server would then treat clock entries as if they could change the state.
type timedMachine struct{ *modelMachine }

// Apply implements StateMachine.
func (m timedMachine) Apply(entry Entry) (result []byte) {
	if !m.mayBeOld() {
		m.readyFor(entry)
		m.expire(entry.Index, entry.Time)
		return m.execute(entry)
	}
	m.markIfOld(entry, func() {
		m.readyFor(entry)
		m.expire(entry.Index, entry.Time)
		result = m.execute(entry)
	})
	return result
}

// NextDue implements statemachine.Scheduled.
func (m timedMachine) NextDue() (nanos int64, ok bool) { return m.ready().NextDue() }

// Expire implements statemachine.Scheduled.
func (m timedMachine) Expire(index uint64, nanos int64) {
	m.markIfOld(Entry{Index: index, Time: nanos}, func() {
		m.lookForServer()
		m.expire(index, nanos)
	})
	m.state.EndEntry(index)
}

func (m timedMachine) expire(index uint64, nanos int64) {
	m.ready().FinishEmptyFills() // A timer may store the first row.
	m.state.Expire(nanos, func(field int, key string) {
		m.state.SetTime(nanos)
		m.state.Fire(field, key, nanos, func() { m.model.onTimer[field](m.state.Modify(), Entry{Index: index, Time: nanos}, key) })
		m.state.ResetOuterFields()
	})
	m.state.RunFills(nanos)
}
