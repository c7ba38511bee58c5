package sim

// Order is an alias of AdminRequest.
//
// Deprecated: Use AdminRequest.
type Order = AdminRequest

// OrderKind is an alias of AdminKind.
//
// Deprecated: Use AdminKind.
type OrderKind = AdminKind

// Ambush is an alias of StageFault.
//
// Deprecated: Use StageFault.
type Ambush = StageFault

// Aliases of the kinds of admin requests.
//
// Deprecated: Use the constants whose names start with Admin.
const (
	OrderAdd      = AdminAddVoter
	OrderLearn    = AdminAddLearner
	OrderPromote  = AdminPromote
	OrderDemote   = AdminDemote
	OrderRemove   = AdminRemove
	OrderReplace  = AdminReplace
	OrderAddress  = AdminChangeAddress
	OrderSeveral  = AdminChangeSeveral
	OrderCancel   = AdminCancel
	OrderTransfer = AdminTransfer
	OrderStepDown = AdminStepDown
)

// FaultRotWitness is an alias of FaultRotSyncMarker.
//
// Deprecated: Use FaultRotSyncMarker.
const FaultRotWitness = FaultRotSyncMarker

// FaultLie is an alias of FaultFakeSync.
//
// Deprecated: Use FaultFakeSync.
const FaultLie = FaultFakeSync

// AimsFrom is an alias of CoverageRunsMin.
//
// Deprecated: Use CoverageRunsMin.
const AimsFrom = CoverageRunsMin

// Aims calls CoverageTargets.
//
// Deprecated: Use CoverageTargets.
func (t *Totals) Aims(f func(reached bool, aim string)) { t.CoverageTargets(f) }
