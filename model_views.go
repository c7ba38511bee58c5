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
func (v *modelView) Query(query []byte) ([]byte, error) {
	if v.model.isWatch(query) {
		return v.shared.answer(query, v.run)
	}
	return v.run(query)
}

func (v *modelView) run(query []byte) ([]byte, error) {
	reader := v.Borrow()
	defer v.Return(reader)
	return v.model.answer(reader, v.version, v.requireUsed, query)
}
