package typed

// UndoesRefusals reports whether a command that is refused under the active rules changes nothing.
func (s *State) UndoesRefusals() bool { return s.fieldCopy != nil }
