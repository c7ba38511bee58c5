package statemachine

// Built is an optional interface for a state machine whose code is not in the program's executable or libraries, such as
// one written in an interpreted language. The state checks compare a build hash to tell whether two replicas run the same
// code. Without this interface, that is a hash of the machine code of the process.
type Built interface {
	// Build returns a hash of the state machine's code. It must be equal on servers that run the same code, so it must
	// not depend on paths or times. It should change with the code. 0 selects the default. The server calls Build
	// once, before all other methods.
	Build() uint64
}

// VaryingResults is an optional interface for a state machine whose results may differ between replicas of the same
// build, although their states are equal.
type VaryingResults interface {
	// ResultsVary returns true to exclude command results from the state checks. The server calls it once.
	ResultsVary() bool
}

// EmptySnapshots is an optional interface for a state machine without state, or whose state stays empty.
//
// A server suspects a Snapshot that has only ever returned the bytes of the empty state, although commands were executed.
// It refuses such a snapshot and keeps its whole log, because a restore might lose all data. Any state machine whose state
// changes ends that suspicion by itself, and does not need this interface.
type EmptySnapshots interface {
	// AllowsEmptySnapshots returns true to have every snapshot trusted. The result must be constant.
	AllowsEmptySnapshots() bool
}
