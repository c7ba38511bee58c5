package typed

import (
	"errors"
	"slices"

	"github.com/oarlock/oarlock/statemachine"
)

// CheckRisks returns an error if the encoding method of a type could lose data in a call.
func (c *Codec) CheckRisks() error {
	for _, call := range c.whole().calls {
		for _, r := range []*tree{call.argument, call.result} {
			if i := slices.IndexFunc(r.risky, func(n *node) bool { return !n.isEnum() }); i >= 0 {
				return errors.New(r.name + ": " + r.risky[i].risk)
			}
		}
	}
	return nil
}

// recordLosses lists the types whose values e has changed, in the argument or result that r describes.
func (c *Codec) recordLosses(r *tree, e *encoder) {
	for _, n := range e.losses {
		c.losses.Store(r.name+": "+n.risk, nil)
	}
}

// Inspect returns what the model cannot keep: the state, if the last Hash has found that snapshots fail, and the types
// of which a value has changed in a call of this process.
func (s *State) Inspect() statemachine.Inspection {
	found := statemachine.Inspection{Dropped: s.trees.state.dropped, SchemaBlocker: s.pendingEnum()}
	if s.unstorable != nil {
		found.Problems = []string{"snapshots fail: " + s.unstorable.Error()}
	}
	for text := range s.codec.losses.Range {
		found.CallProblems = append(found.CallProblems, text.(string))
	}
	slices.Sort(found.CallProblems)
	return found
}
