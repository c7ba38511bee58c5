package sim

// eventCounts counts the faults and situations of one or more runs, by kind.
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

// exportedCounts returns the counts that fit into the exported arrays. The array lengths are part of the public API, so
// they cannot grow when a kind is added.
func (t *eventCounts) exportedCounts() (byKind [43]int, coverage Coverage) {
	copy(byKind[:], t.faults[:])
	copy(coverage[:], t.situations[:])
	return byKind, coverage
}
