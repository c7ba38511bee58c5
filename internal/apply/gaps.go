package apply

import (
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
)

// Gaps describes how the result of executed entries depends on the program, which may be later than the one that wrote
// them. A backup has no state hashes, so a server reports the gaps of its entries instead (design/upgrades.md#replays).
type Gaps struct {
	Dropped       []string // state fields that were active for a command, timer or migration, but that the program drops
	LackedItem    string   // likewise, any schema item that the program lacks
	InitialValues bool     // the empty state or an added field has come from the program
	MaybeNotEmpty bool     // there are signs, but no proof, that Restore has kept data before the entries
	EarlyWrites   bool     // the program has refused a write to a table that was not active yet
	Panics        bool     // the program has undone a command or timer after a runtime error
}

// Gaps returns the gaps of all entries since New. It is zero unless the machine is a layer.
func (a *Applier) Gaps() Gaps {
	if !a.program.IsLayer() {
		return Gaps{}
	}
	return a.gaps
}

// ReplayGaps returns the gaps of the backup that was executed for the open upload.
func (a *Applier) ReplayGaps() Gaps { return a.replay.gaps }

// noteExecution records that the program's code runs under the active schema.
func (a *Applier) noteExecution() {
	if found := a.inspection.Load(); found != nil && len(found.Dropped) > 0 && firstMissing(found.Dropped, a.gaps.Dropped) != "" {
		a.gaps.Dropped = slices.Compact(slices.Sorted(slices.Values(slices.Concat(a.gaps.Dropped, found.Dropped))))
	}
	if a.lackedItem != "" {
		a.gaps.LackedItem = a.lackedItem
	}
}

// takesInitialValues reports whether the next upgrade entry leaves the program's initial values in the state.
func (a *Applier) takesInitialValues(from, to wire.Rules) bool {
	if a.Untouched() || from.Initial == wire.InitialDue {
		return to.Initial == wire.InitialAbsent
	}
	return from.Schema != nil && firstMissing(to.Schema, from.Schema) != ""
}

// firstMissing returns the first of the items that a sorted schema lacks, or "". It ignores names, so a rename is free.
func firstMissing(items, schema []string) string {
	for _, item := range items {
		if _, has := slices.BinarySearch(schema, item); !has && !wire.IsNameItem(item) {
			return item
		}
	}
	return ""
}
