//go:build unix

package messages

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/test/messages/pb"
)

type plainDevice struct {
	Name, Owner string
	Seen        int64
	Address     []byte
	Tags        []string
	Status      *plainLine
	Labels      map[string]string
}

// measure reports the processor time of a call, which other processes change little.
func measure(b *testing.B, call func(key int)) {
	var before, after syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &before))
	for i := 0; b.Loop(); i++ {
		call(i % 1000)
	}
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &after))
	b.ReportMetric(float64(after.Utime.Nano()+after.Stime.Nano()-before.Utime.Nano()-before.Stime.Nano())/float64(b.N), "cpu-ns/op")
}

func benchmarkRow[V any](b *testing.B, name string, row V) {
	newStore[V]().run(b, func(table *oarlock.Table[int, V]) {
		for key := range 1000 {
			table.Put(key, row)
		}
		b.Run(name+"/put", func(b *testing.B) { measure(b, func(key int) { table.Put(key, row) }) })
		b.Run(name+"/get", func(b *testing.B) { measure(b, func(key int) { table.Get(key) }) })
	})
}

// BenchmarkRows compares messages with structs that have the same fields. The table fits into the processor's cache.
func BenchmarkRows(b *testing.B) {
	tags, labels := []string{"rack-123", "model-12"}, map[string]string{"zone": "north", "tier": "gold"}
	benchmarkRow(b, "line/struct", &plainLine{"ready", new(true)})
	benchmarkRow(b, "line/message", &pb.Line{Text: "ready", Done: new(true)})
	benchmarkRow(b, "device/struct", &plainDevice{"device 7", "ada@example.com", 7, []byte{10, 0, 0, 7}, tags, &plainLine{Text: "ready"}, labels})
	benchmarkRow(b, "device/message", &pb.Device{
		Name: "device 7", Owner: "ada@example.com", Seen: 7, Address: []byte{10, 0, 0, 7}, Tags: tags, Status: &pb.Line{Text: "ready"}, Labels: labels,
	})
	benchmarkRow(b, "sparse/struct", &plainCard{Name: "ada", ByName: map[string]plainLine{}, Flags: map[int32]bool{}})
	benchmarkRow(b, "sparse/message", &pb.Card{Name: "ada"})
	numbers := make([]uint64, 100)
	benchmarkRow(b, "list/struct", &plainCard{Codes: numbers})
	benchmarkRow(b, "list/message", &pb.Card{Codes: numbers})
}
