package compare

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
)

// compareHidden compares the second hashes of two replicas (design/upgrades.md#hidden-data).
func compareHidden(p *wire.CheckPair, check *wire.CheckRequest, a, b *wire.CheckReport) {
	switch {
	case check.ID.Compare(p.StateCheck) < 0: // a delayed report must not undo a later check
	case comparesHidden(a, b):
		p.HiddenType = a.Hidden.DifferingType(b.Hidden)
		if p.HiddenType == "" {
			p.HiddenAt = 0
		} else if p.HiddenAt == 0 {
			p.HiddenAt = check.Index
		}
	case check.Action == wire.CheckDismiss: // Otherwise nothing could end a difference between two builds.
		p.HiddenAt, p.HiddenType = 0, ""
	}
}

// hiddenText describes a difference of the kind wire.DifferenceHidden.
func (f *Findings) hiddenText(d wire.Difference) string {
	var typeName string
	for _, p := range f.Pairs {
		if p.HiddenAt == d.Last {
			typeName = p.HiddenType
		}
	}
	return fmt.Sprintf("the data behind the pointers in %s differs %s, found at entry %d: a release may have added a field to that "+
		"type; %s", typeName, sidesText(d), d.Last, HiddenAdvice)
}

// HiddenAdvice tells the operator how to end a difference of second hashes.
const HiddenAdvice = "the majority may be wrong, so compare the states with `oarlock state save`, make a server with the right one the " +
	"leader with `oarlock leader transfer ID`, and run `oarlock state replace ID --force` for each wrong one"

// HiddenDiffers reports whether the second hashes show a difference between two replicas with the same state hash.
func HiddenDiffers(a, b *wire.CheckReport) bool {
	return comparesHidden(a, b) && a.Hidden.DifferingType(b.Hidden) != ""
}

func comparesHidden(a, b *wire.CheckReport) bool { return a.Build == b.Build && SameState(a, b) }
