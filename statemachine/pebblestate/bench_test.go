//go:build unix

package pebblestate

import (
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
)

// processorTime returns what the process has used during work, which includes flushes and compactions.
func processorTime(b *testing.B, work func()) time.Duration {
	var before, after syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &before))
	work()
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &after))
	return time.Duration(after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano())
}

// BenchmarkReusedKeys compares the processor time of a command after 1,000 earlier commands, and after at least 100,000.
// Run it with -benchtime 20x.
func BenchmarkReusedKeys(b *testing.B) {
	const measured = 500
	for _, store := range slices.Sorted(maps.Keys(workloadStores)) {
		for _, name := range slices.Sorted(maps.Keys(reusingWorkloads)) {
			b.Run(store+"/"+name, func(b *testing.B) {
				after := func(commands int) *workload {
					w := &workload{workloadStore: workloadStores[store](b, b.TempDir(), Options{}), command: reusingWorkloads[name]}
					w.advance(commands)
					return w
				}
				var early, late time.Duration
				old := after(100_000)
				for b.Loop() {
					young := after(1000)
					early += processorTime(b, func() { young.advance(measured) })
					late += processorTime(b, func() { old.advance(measured) })
					require.NoError(b, young.close())
				}
				require.NoError(b, old.close())
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(float64(early)/float64(b.N*measured), "early-ns/command")
				b.ReportMetric(float64(late)/float64(b.N*measured), "late-ns/command")
				b.ReportMetric(float64(late)/float64(early), "late/early")
			})
		}
	}
}

// BenchmarkRandomKeys creates many keys, and then deletes them in another order. It reports the processor time for a key.
func BenchmarkRandomKeys(b *testing.B) {
	const keyCount, keysPerCommand = 200_000, 16
	for _, name := range slices.Sorted(maps.Keys(workloadStores)) {
		b.Run(name, func(b *testing.B) {
			keys := make([]uint64, keyCount)
			for i := range keys {
				keys[i] = rand.Uint64()
			}
			var writes, deletions time.Duration
			for b.Loop() {
				store := workloadStores[name](b, b.TempDir(), Options{})
				forAllKeys := func(change func(keySet, uint64)) {
					rand.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
					for some := range slices.Chunk(keys, keysPerCommand) {
						store.run(func(s keySet) {
							for _, key := range some {
								change(s, key)
							}
						})
					}
				}
				writes += processorTime(b, func() { forAllKeys(keySet.put) })
				deletions += processorTime(b, func() { forAllKeys(keySet.remove) })
				require.NoError(b, store.close())
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(writes)/float64(b.N*keyCount), "ns/write")
			b.ReportMetric(float64(deletions)/float64(b.N*keyCount), "ns/deletion")
		})
	}
}

// BenchmarkEntries reports the processor time of keys without values, as an index has them. Run it with -benchtime 1x.
func BenchmarkEntries(b *testing.B) {
	const keyCount, keysPerCommand = 100_000, 100
	for name, keyOf := range map[string]func(n uint64) uint64{"random": scattered, "rising": func(n uint64) uint64 { return n }} {
		for place, inGap := range map[string]bool{"in-gap": true, "outside": false} {
			b.Run("insert/"+name+"/"+place, func(b *testing.B) {
				store := openTreeKeys(b, b.TempDir(), Options{})
				tree := (&rowStore{db: store.db}).NewTree()
				if inGap {
					store.db.gaps.record("", "\xff", 0)
				}
				took := processorTime(b, func() {
					for n := range uint64(keyCount) {
						tree.Set(encodeKey(keyOf(n)), nil)
						if n%keysPerCommand == 0 { // A loop makes the next write copy nodes of the gaps.
							firstKeys(tree.Range(rows.Span{From: encodeKey(keyOf(n))}), 1)
						}
					}
				})
				require.NoError(b, store.close())
				b.ReportMetric(float64(took)/keyCount, "ns/op")
			})
		}
	}
}
