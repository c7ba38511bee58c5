package apply

import "github.com/oarlock/oarlock/statemachine"

// Inspect refreshes the result of Inspection. It does nothing unless the machine is a layer. The caller handles a panic
// of the machine.
func (a *Applier) Inspect() {
	if a.program.IsLayer() {
		inspection := a.program.inspector.Inspect()
		a.inspection.Store(&inspection)
	}
}

// Inspection returns the machine's latest inspection, which must not be modified. The Applier refreshes it whenever it
// has replaced, migrated, hashed or captured the state. It is safe for concurrent use.
func (a *Applier) Inspection() statemachine.Inspection {
	if inspection := a.inspection.Load(); inspection != nil {
		return *inspection
	}
	return statemachine.Inspection{}
}
