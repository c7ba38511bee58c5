package machinetest

import "fmt"

// Unanswered returns the message to report when every query has failed. err is the error from the last query.
func Unanswered(err error) string {
	return fmt.Sprintf("results of queries: all queries failed, the last one with %q; provide Options.Query or "+
		"Options.QueryExamples that the machine accepts as valid", err)
}

// Difference describes where two snapshots differ.
func Difference(a, b []byte) string {
	at := 0
	for at < min(len(a), len(b)) && a[at] == b[at] {
		at++
	}
	return fmt.Sprintf("snapshots of %d and %d bytes that differ from byte %d on: %s and %s", len(a), len(b), at, Shown(a[at:]), Shown(b[at:]))
}
