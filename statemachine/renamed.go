package statemachine

// Renamed is an optional interface for a state machine whose application has been renamed (see Identified). It lets you
// change the name one server at a time: a server also accepts stores, peers and backups that have a former name. Once
// every member of the group reports the new name, the stores record it, and programs with a former name are refused.
//
// You do not need Renamed to give an unnamed application its first name.
type Renamed interface {
	// FormerNames returns the application's earlier names, at most 8. The result must be constant.
	FormerNames() []string
}
