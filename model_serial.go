package oarlock

// A Serial is an id that never repeats within a group, even after a rollback or a restore. Use it if one command needs several
// ids; otherwise Entry.Index is enough. Serials sort in the order of their creation, also as the keys of a table.
//
// Make the latest one a field of a model's state, and call Next on that field.
type Serial struct {
	Index uint64 // of the entry that has created it
	N     uint64 // counts the ids of that entry
}

// Next advances s, and returns its new value.
func (s *Serial) Next(entry Entry) Serial {
	if s.Index == entry.Index {
		s.N++
	} else {
		*s = Serial{Index: entry.Index}
	}
	return *s
}
