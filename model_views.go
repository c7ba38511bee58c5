package oarlock

import (
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/typed"
)

// HasViews implements apply.Viewer.
func (m *modelMachine[S, C, R]) HasViews() bool { return m.state.HasViews() }

// View implements apply.Viewer.
func (m *modelMachine[S, C, R]) View() apply.MachineView {
	return &modelView[S, C, R]{View: m.ready().View(), model: m.model, version: m.active, requireUsed: m.useCheck()}
}

// modelView is a model's state of one moment.
type modelView[S, C, R any] struct {
	*typed.View
	model       *Model[S, C, R]
	version     uint64
	requireUsed func() error
}

// Query implements apply.MachineView.
func (v *modelView[S, C, R]) Query(query []byte) ([]byte, error) {
	reader := v.Borrow()
	defer v.Return(reader)
	return v.model.answer(reader, v.version, v.requireUsed, query)
}
