package typed

import (
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
)

// This file keeps calls from losing data in a strict group, and keeps a release from adding such a loss to any other
// (design/upgrades.md#strict-groups).

// conditionalItems describes how the program differs in a strict group.
func (c *Codec) conditionalItems() []string {
	items := []string{wire.StrictAdds + wire.StrictItem}
	if err := c.CheckRisks(); err != nil {
		items = append(items, wire.StrictRefuses+err.Error())
	}
	hasEnum := func(call callTrees) bool { return slices.ContainsFunc(call.result.risky, (*node).isEnum) }
	if c.Strict || !slices.ContainsFunc(c.whole().calls, hasEnum) {
		return items
	}
	plain, strict := c.whole().items, c.newTrees(true).items
	for _, item := range strict {
		if !has(plain, item) {
			items = append(items, wire.StrictAdds+item)
		}
	}
	for _, item := range plain {
		if !has(strict, item) {
			items = append(items, wire.StrictRemoves+item)
		}
	}
	return items
}

// addedRisk describes a type that could lose data in a command or its result, and that the active schema lacks. It returns ""
// if there is none. A failing start would also hit the replay of a schema from before an earlier release added that type.
func (s *State) addedRisk() string {
	for i, call := range s.trees.calls {
		if s.items == nil || s.codec.calls[i].kind != commandRoot {
			continue
		}
		for _, r := range []*tree{call.argument, call.result} {
			if len(r.risky) == 0 {
				continue
			}
			if n := r.findAddedRisk(riskPlace{r.root, !call.active}, map[riskPlace]bool{}); n != nil {
				return r.name + ": " + n.risk
			}
		}
	}
	return ""
}

// A riskPlace is a node, and whether the way to it leads through something that is not active.
type riskPlace struct {
	node    *node
	isAdded bool
}

func (r *tree) findAddedRisk(at riskPlace, seen map[riskPlace]bool) *node {
	n := at.node
	if n == nil || seen[at] {
		return nil
	}
	seen[at] = true
	if at.isAdded && !n.isEnum() && slices.Contains(r.risky, n) {
		return n
	}
	inner := []riskPlace{{n.key, at.isAdded}, {n.elem, at.isAdded}}
	for _, f := range n.lossless() {
		inner = append(inner, riskPlace{f.node, at.isAdded || !f.active})
	}
	for _, place := range inner {
		if found := r.findAddedRisk(place, seen); found != nil {
			return found
		}
	}
	return nil
}
