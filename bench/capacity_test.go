package main

import (
	"testing"
	"testing/synctest"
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

func TestProcessorCannotSpendItsIdleTimeLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var core processor
		for range 3 {
			time.Sleep(10 * capacityCost)
			began := time.Now()
			for range 5 {
				core.occupy()
			}
			if took := time.Since(began); took != 5*capacityCost {
				t.Fatalf("five commands took %v", took)
			}
		}
	})
}
