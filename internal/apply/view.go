package apply

import (
	"cmp"
	"errors"
	"sync/atomic"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// A Viewer is a layer whose queries can read the state of one moment while commands run (design/server.md#views).
type Viewer interface {
	// HasViews reports whether View may be called. It never changes.
	HasViews() bool
	// View is called like Snapshot. Its time does not depend on the size of the state.
	View() MachineView
}

// A MachineView outlasts any change of its machine.
type MachineView interface {
	// Query answers as the machine would have at the view's moment. It is safe for concurrent use.
	Query(query []byte) ([]byte, error)
	// QueryFor is like Query, but may fail as soon as the caller has left.
	QueryFor(caller Caller, query []byte) ([]byte, error)
	// Close is called once, on any goroutine, after all queries have returned.
	Close()
}

// A Caller waits for the answer to a query (design/server.md#abandoned-queries).
type Caller interface {
	// Departure returns the query's outcome if nobody waits for it any more, or else nil. It is safe for concurrent use.
	Departure() error
}

// ViewerOf returns nil unless the machine has views.
func ViewerOf(m statemachine.StateMachine) Viewer {
	if viewer, ok := m.(Viewer); ok && viewer.HasViews() {
		return viewer
	}
	return nil
}

// A View answers queries from the state after one entry. Its methods are safe for concurrent use.
type View struct {
	Index raft.Index

	owner          *Applier
	machine        MachineView // nil if refusal is set
	refusal        error
	resultBytesMax uint32
	level          uint64
	changes        uint64 // WaitList.changes at the view's moment
	users          atomic.Int64
}

// HasViews reports whether View may be called. It is safe for concurrent use.
func (a *Applier) HasViews() bool { return a.viewer != nil }

// View returns a view of the current state, which has one user. It panics if the machine does.
func (a *Applier) View() *View {
	a.stateMu.RLock()
	defer a.stateMu.RUnlock()
	v := &View{
		Index: a.Applied(), owner: a, refusal: a.queryRefusal(), resultBytesMax: a.sessions.limits.ResultBytesMax,
		level: a.level(), changes: a.waiting.changeCount(),
	}
	if v.refusal == nil {
		v.machine = a.viewer.View()
	}
	v.users.Store(1)
	return v
}

// Refuses reports whether all queries fail, because none was allowed at the view's moment. That may end without a change of
// the state.
func (v *View) Refuses() bool { return v.refusal != nil }

// Retain adds a user. The caller must be one.
func (v *View) Retain() { v.users.Add(1) }

// Release removes a user. The last one closes the view.
func (v *View) Release() {
	if v.users.Add(-1) == 0 && v.machine != nil {
		v.machine.Close()
	}
}

// Query is like Applier.Query.
func (v *View) Query(caller Caller, q []byte) ([]byte, error) {
	result, err := v.run(caller, q)
	return result, withoutTopics(err, v.Index)
}

// RunWaiting is like Applier.RunWaiting, for a query that WaitList.Start or NextDue has got before the view's moment, or
// before the next change after it.
func (v *View) RunWaiting(caller Caller, w *WaitingQuery) error {
	return w.run(v.Index, v.changes, func(q []byte) ([]byte, error) { return v.run(caller, q) })
}

func (v *View) run(caller Caller, q []byte) ([]byte, error) {
	if v.refusal != nil {
		return nil, v.refusal
	}
	if err := v.owner.ReadRefusal(); err != nil {
		return nil, err
	}
	query := func(q []byte) ([]byte, error) { return v.machine.QueryFor(caller, q) }
	result, err := v.owner.queryMachine(query, v.level, q, v.resultBytesMax)
	if err != nil && !errors.As(err, new(*QueryPanic)) {
		err = cmp.Or(caller.Departure(), err) // A query that was ended is no failure of the application.
	}
	return result, err
}
