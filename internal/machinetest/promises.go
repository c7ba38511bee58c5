package machinetest

// Names of the rules that are checked by more than one suite.
const (
	PromiseSnapshot   = "a snapshot can be taken, at the latest when it is tried again"
	PromiseFactory    = "the factory makes a new machine each time"
	PromiseReturns    = "every call returns"
	PromiseInTime     = "the check ends in time"
	PromiseUpgrade    = "all replicas agree during and after an upgrade"
	PromiseActivation = "a version or a schema can be activated"
)
