package oarlock

import (
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/typed"
)

// HasViews implements apply.Viewer.
func (m *modelMachine) HasViews() bool { return m.state.HasViews() }

// View implements apply.Viewer.
func (m *modelMachine) View() apply.MachineView {
	return &modelView{View: m.ready().View(), model: m.model, version: m.active, requireUsed: m.useCheck()}
}

// modelView is a model's state of one moment.
type modelView struct {
	*typed.View
	model       *modelCore
	version     uint64
	requireUsed func() error
	shared      sharedAnswers
}

// Query implements apply.MachineView.
func (v *modelView) Query(query []byte) ([]byte, error) { return v.QueryFor(nil, query) }

// QueryFor implements apply.MachineView.
func (v *modelView) QueryFor(caller apply.Caller, query []byte) ([]byte, error) {
	switch {
	case v.model.isWatch(query): // Other callers may share the answer.
		return v.shared.answer(query, func(query []byte) ([]byte, error) { return v.run(nil, query) })
	case isLocalRead(query): // Its caller waits until the function returns.
		caller = nil
	}
	return v.run(caller, query)
}

// run never ends a query whose caller is nil.
func (v *modelView) run(caller typed.Caller, query []byte) ([]byte, error) {
	reader := v.Borrow(caller)
	defer v.Return(reader)
	return v.model.answer(reader, v.version, v.requireUsed, query)
}
