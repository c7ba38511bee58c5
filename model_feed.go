package oarlock

// MarksRefusals implements apply.Refuser.
func (m *modelMachine) MarksRefusals() (marks, undone bool) {
	return true, m.state.UndoesRefusals()
}
