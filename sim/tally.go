package sim

// A tally counts what happened in one run or in many, by kind.
type eventCounts struct {
	faults     [faultKinds]int
	situations [situationCount]int
}

func (t *eventCounts) add(o *eventCounts) {
	for k, n := range o.faults {
		t.faults[k] += n
	}
	for k, n := range o.situations {
		t.situations[k] += n
	}
}

// exportedCounts returns the counts that the exported fields have room for. Their lengths are part of their types, so they do not
// grow when the simulator learns a new kind.
func (t *eventCounts) exportedCounts() (byKind [43]int, coverage Coverage) {
	copy(byKind[:], t.faults[:])
	copy(coverage[:], t.situations[:])
	return byKind, coverage
}
