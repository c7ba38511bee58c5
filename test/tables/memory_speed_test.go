//go:build unix

package tables

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

// This file needs nothing that release 0.9.0 lacks. Copy it into a checkout of a release to compare the two.

// BenchmarkRowsInMemory reports the processor time of calls on a million rows, and their memory. Run it with -benchtime 1x.
func BenchmarkRowsInMemory(b *testing.B) {
	const count = 1_000_000
	keys, m := make([]string, count+count/4), newMachine[fleet]()
	for i, n := range rand.Perm(len(keys)) {
		keys[i] = fmt.Sprintf("key-%08d", n)
	}
	heapBytes := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc)
	}
	measure := func(unit string, calls int, call func(s *fleet, i int)) {
		runtime.GC()
		require.NoError(b, m.write(func(s *fleet) {
			b.ReportMetric(processorNanos(b, func() {
				for i := range calls {
					call(s, i)
				}
			})/float64(calls), unit)
		}))
	}
	insert := func(s *fleet, i int) {
		s.Rows.Put(keys[i], device{Name: "device number " + keys[i], Owner: "owner-12345@example.com", Tags: []string{"rack-123", "model-12"}})
	}
	change := func(s *fleet, _ int) {
		key := keys[rand.IntN(count)]
		d, _ := s.Rows.Get(key)
		d.Name = "a name of a varying length"[rand.IntN(6):]
		s.Rows.Put(key, d)
	}
	empty := heapBytes()
	measure("ns/insert", count, insert)
	measure("ns/early-change", count, change)
	measure("ns/change", count, change)
	b.ReportMetric((heapBytes()-empty)/count, "B/row")
	measure("ns/late-insert", len(keys)-count, func(s *fleet, i int) { insert(s, count+i) })
	measure("ns/delete", count/4, func(s *fleet, i int) { s.Rows.Delete(keys[i]) })
	b.ReportMetric(0, "ns/op")
}
