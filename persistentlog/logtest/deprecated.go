package logtest

// Story is the former name of Case.
//
// Deprecated: Use Case.
type Story = Case

// Stories is the former name of Cases.
//
// Deprecated: Use Cases.
func Stories() []Case { return Cases() }

// Victim is the former name of TortureStore.
//
// Deprecated: Use TortureStore.
type Victim = TortureStore

// Toll is the former name of TortureStats.
//
// Deprecated: Use TortureStats.
type Toll = TortureStats
