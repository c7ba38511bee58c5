package oarlock

// MarksRefusals implements apply.Refuser.
func (m *modelMachine[S, C, R]) MarksRefusals() (marks, undone bool) {
	return true, m.state.UndoesRefusals()
}
