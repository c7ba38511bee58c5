package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// soakPauseMax is the longest acceptable time without an acknowledged write after a fault has healed.
const soakPauseMax = 2 * time.Second

// soakReport counts the injected faults, and records the longest write pauses for each kind.
type soakReport struct {
	rows    map[string]*soakRow
	skipped map[string]string // the reason for each kind that was skipped
}

// soakRow holds the results for one kind of fault.
type soakRow struct {
	times         int
	during, after stepPause // the longest pauses during the fault and after its healing
}

func (r *soakReport) add(f soakFault, during, after stepPause) {
	row := r.rows[f.kind.name]
	if row == nil {
		row = new(soakRow)
		r.rows[f.kind.name] = row
	}
	row.times++
	if during.pause > row.during.pause {
		row.during = during
	}
	if after.pause > row.after.pause {
		row.after = after
	}
}

// worstPause returns the kind with the longest pause above soakPauseMax after healing. Steps in which the machine
// stalled are ignored.
func (r *soakReport) worstPause() (kind string, worst stepPause) {
	for name, row := range r.rows {
		if row.after.pause > soakPauseMax && row.after.blamesServers() && row.after.pause > worst.pause {
			kind, worst = name, row.after
		}
	}
	return kind, worst
}

// String returns a table with one line for each kind.
func (r *soakReport) String() string {
	var b strings.Builder
	b.WriteString("longest time without an acknowledged write\n")
	fmt.Fprintf(&b, "%-44s %5s %10s %10s\n", "", "times", "during it", "healed")
	names := make([]string, 0, len(r.rows))
	for name := range r.rows {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		row := r.rows[name]
		fmt.Fprintf(&b, "%-44s %5d %10s %10s%s\n",
			name, row.times, formatMillis(row.during.pause), formatMillis(row.after.pause), stallNote(row.after))
	}
	names = names[:0]
	for name := range r.skipped {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		fmt.Fprintf(&b, "%-44s left out: %s\n", name, r.skipped[name])
	}
	return b.String()
}
