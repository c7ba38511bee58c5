package main

import (
	"testing"
	"time"
)

// The measurement fails unless three replicas have executed each command exactly once.
func TestCapacityIsMeasuredForBothClusters(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds")
	}
	t.Parallel()
	rows, err := measureCapacity(&environment{dir: t.TempDir(), quiet: true}, 6, 1, 20*time.Millisecond)
	if err != nil || len(rows) != 2 {
		t.Fatalf("the rows are %v: %v", rows, err)
	}
}
