package wire

import (
	"maps"
	"slices"
)

// HiddenHashes has the second hash of each Go type that keeps data where the state hash does not look
// (design/upgrades.md#hidden-data). Its two parts cover the decoded fields and their encoding. Only one build computes them alike.
type HiddenHashes map[string][2]uint64

// DifferingType returns the first type that both sides have, with different data, or "". In a correct program, either
// part alone may vary.
func (h HiddenHashes) DifferingType(other HiddenHashes) string {
	for _, name := range slices.Sorted(maps.Keys(h)) {
		own := h[name]
		if theirs, has := other[name]; has && own[0] != theirs[0] && own[1] != theirs[1] {
			return name
		}
	}
	return ""
}
