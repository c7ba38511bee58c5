package wire

import (
	"slices"
	"strings"
)

// StrictItem is in the active schema of a strict group: one whose cluster began empty at level 3 or later
// (design/upgrades.md#strict-groups).
const StrictItem = "oarlock:strict"

// LevelStrict is the first level at which a new cluster is strict, and a layer atomic by default.
const LevelStrict = 3

// A layer reports the schema that it has in any other group. Its conditional items begin with these prefixes, and describe
// how it differs in a strict one. They never become active.
const (
	StrictAdds    = StrictItem + "+ " // precedes an item that the program has only there, such as StrictItem
	StrictRemoves = StrictItem + "- " // precedes an item that the program lacks there
	StrictRefuses = StrictItem + "! " // precedes the reason why the program cannot run there
)

// IsStrict reports whether the rules are those of a strict group.
func (r Rules) IsStrict() bool {
	_, found := slices.BinarySearch(r.Schema, StrictItem)
	return found
}

// SplitSchema separates the conditional items of a program from the others. It keeps their order.
func SplitSchema(items []string) (plain, conditional []string) {
	for _, item := range items {
		if strings.HasPrefix(item, StrictAdds) || strings.HasPrefix(item, StrictRemoves) || strings.HasPrefix(item, StrictRefuses) {
			conditional = append(conditional, item)
		} else {
			plain = append(plain, item)
		}
	}
	return plain, conditional
}

// StrictSchema returns the sorted schema that a program has in a strict group. The arguments are the sorted results of
// SplitSchema.
func StrictSchema(plain, conditional []string) []string {
	if len(plain) == 0 || len(conditional) == 0 {
		return plain
	}
	items := slices.DeleteFunc(slices.Clone(plain), func(item string) bool {
		_, isRemoved := slices.BinarySearch(conditional, StrictRemoves+item)
		return isRemoved
	})
	for _, item := range conditional {
		if added, ok := strings.CutPrefix(item, StrictAdds); ok {
			items = append(items, added)
		}
	}
	slices.Sort(items)
	return slices.Compact(items)
}

// StrictRefusal returns why a program with the given conditional items cannot run in a strict group, or "".
func StrictRefusal(conditional []string) string {
	for _, item := range conditional {
		if reason, ok := strings.CutPrefix(item, StrictRefuses); ok {
			return reason
		}
	}
	return ""
}
