package statemachine

// Renamed is an optional interface for a state machine whose application had another name (see Identified). It lets you
// change the name one server at a time: a server also accepts stores, peers and backups that have a former name. Once
// every member of the group reports the new name, the stores record it, and programs with a former name are refused.
//
// An application that had no name need not declare that.
type Renamed interface {
	// FormerNames returns at most 8 names. The result must be constant.
	FormerNames() []string
}
