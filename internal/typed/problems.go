package typed

import (
	"errors"
	"slices"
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
		c.losses.Store(r.name+": "+n.risk, n)
	}
}

// Problems returns what the model cannot keep: the state, if the last Hash has found that snapshots fail, and the types
// of which a value has changed in a call of this process.
func (s *State) Problems() (problems []string) {
	if s.unstorable != nil {
		problems = append(problems, "snapshots fail: "+s.unstorable.Error())
	}
	for text, n := range s.codec.losses.Range {
		if !n.(*node).isEnum() || s.writesEnumsAsText() {
			problems = append(problems, text.(string))
		}
	}
	problems = append(problems, s.pendingEnums()...)
	slices.Sort(problems)
	return slices.Compact(problems)
}

// Dropped returns the paths of the active state fields that the program declares as dropped.
func (s *State) Dropped() []string { return slices.Clone(s.trees.state.dropped) }
