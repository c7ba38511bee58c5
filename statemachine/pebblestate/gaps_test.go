package pebblestate

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// A stepCounter counts Pebble's steps over old values and tombstones, each of which tests two keys for equality. Unlike an
// iterator's statistics, that includes Get.
type stepCounter struct{ steps atomic.Int64 }

// options returns those of a database with the default sizes, which these tests never flush. It counts the steps of all
// databases until the test ends, so the test must not be parallel.
func (c *stepCounter) options(t *testing.T) Options {
	equal := pebble.DefaultComparer.Equal
	t.Cleanup(func() { pebble.DefaultComparer.Equal = equal })
	pebble.DefaultComparer.Equal = func(a, b []byte) bool {
		c.steps.Add(1)
		return bytes.Equal(a, b)
	}
	o := testOptions(vfs.NewMem())
	o.memtableBytes = 0
	return o
}

func (c *stepCounter) during(work func()) int {
	before := c.steps.Load()
	work()
	return int(c.steps.Load() - before)
}

// forEachStore runs a test on an empty store of each kind.
func forEachStore(t *testing.T, test func(t *testing.T, store workloadStore, counter *stepCounter)) {
	for name, open := range workloadStores {
		t.Run(name, func(t *testing.T) {
			var counter stepCounter
			store := open(t, testDir, counter.options(t))
			test(t, store, &counter)
			require.NoError(t, store.close())
		})
	}
}

func TestScanDoesNotPayForEarlierDeletions(t *testing.T) {
	const jobs = 500
	for name, stride := range map[string]uint64{"rising keys": 1, "falling keys": jobs - 1, "scattered keys": 377} {
		t.Run(name, func(t *testing.T) {
			forEachStore(t, func(t *testing.T, store workloadStore, counter *stepCounter) {
				w := workload{workloadStore: store, command: func(s keySet, n uint64) {
					s.put(n * stride % jobs)
					s.remove(s.list(1)[0])
					s.list(1)
				}}
				require.Less(t, counter.during(func() { w.advance(jobs) }), jobs*gapStepsDefault)
			})
		})
	}
}

func TestReusedKeysCostNoSteps(t *testing.T) {
	for name, command := range reusingWorkloads {
		t.Run(name, func(t *testing.T) {
			forEachStore(t, func(t *testing.T, store workloadStore, counter *stepCounter) {
				w := workload{workloadStore: store, command: command}
				w.advance(poolSize * gapStepsDefault * 3 / 2)
				require.LessOrEqual(t, counter.during(func() { w.advance(100) }), 100) // A query reads the meta record.
			})
		})
	}
}

// Each command overwrites the two rows at the bottom of the stack, pushes a row, and pops it in a loop over all rows.
func TestStackDoesNotPayForEarlierRows(t *testing.T) {
	const commands, gapBytes = 400, 64 * keptValuesMin
	keys := map[string]func(n uint64) uint64{
		"one key":      func(uint64) uint64 { return 9 },
		"rising keys":  func(n uint64) uint64 { return 9 + n },
		"falling keys": func(n uint64) uint64 { return 9 + commands - n },
	}
	for name, keyOf := range keys {
		for size, row := range map[string][]byte{"small": nil, "too large to keep": make([]byte, gapBytes/keptValuesMin)} {
			var counter stepCounter
			options := counter.options(t)
			options.sizes.GapBytes = gapBytes
			store := openTreeKeys(t, testDir, options)
			tree := (&rowStore{db: store.db}).NewTree()
			steps := counter.during(func() {
				for n := range uint64(commands) {
					for _, key := range []uint64{1, 2, keyOf(n)} {
						tree.Set(encodeKey(key), row)
					}
					requireSame(t, []uint64{keyOf(n), 2, 1}, firstKeys(tree.Range(rows.Span{Backward: true}), 4))
					tree.Delete(encodeKey(keyOf(n)))
				}
			})
			require.Less(t, steps, commands*gapStepsDefault, "%s, %s", name, size)
			require.NoError(t, store.close())
		}
	}
}

// The set loses its gaps when it is full, and the keys may never be written again.
func TestReadsLearnTheGapsOfReusedKeysAgain(t *testing.T) {
	const writes, deleted = 10 * gapStepsDefault, 1
	forEachStore(t, func(t *testing.T, store workloadStore, counter *stepCounter) {
		for n := range uint64(3 * writes) {
			store.run(func(s keySet) { s.put(n % 3) })
		}
		store.run(func(s keySet) { s.remove(deleted) })
		for _, read := range []func(keySet){
			func(s keySet) { require.False(t, s.has(deleted)) },
			func(s keySet) { require.Equal(t, []uint64{0, 2}, s.list(3)) },
		} {
			store.db.gaps.forget()
			store.run(func(s keySet) { s.put(0) })
			require.Greater(t, counter.during(func() { store.run(read) }), writes)
			require.Less(t, counter.during(func() { store.run(read) }), gapStepsDefault)
			store.run(func(s keySet) { s.put(0) })
			require.Less(t, counter.during(func() { store.run(read) }), gapStepsDefault, "after a commit")
		}
	})
}

func TestQueryDuringACommandDoesNotPayForAReusedKey(t *testing.T) {
	var counter stepCounter
	m, key := mustOpen(t, counter.options(t)), []byte("lock")
	for range 5 * gapStepsDefault {
		m.tx.Set(key, nil)
		m.tx.Delete(key)
	}
	require.NoError(t, m.ApplyDurable(nil, nil, 1, noRecords))
	m.tx.Set(key, make([]byte, m.db.sizes.GapBytes)) // It is too large to be kept, so it splits the gap.
	snapshot, view := m.capture()
	require.Zero(t, counter.during(func() { require.Zero(t, view.Due(key)) }))
	require.NoError(t, snapshot.Close())
	require.NoError(t, m.Close())
}

func TestRandomKeysStayOutOfTheGaps(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	m := mustOpen(t, testOptions(vfs.NewMem()))
	for range 4000 {
		key := fmt.Append(nil, r.Uint64())
		m.tx.Set(key, nil)
		m.tx.Delete(key)
		require.Zero(t, m.db.gaps.gaps.Len())
	}
	require.NoError(t, m.Close())
}

// requireBoundedMemory adds up what a set holds, and compares that with its counts and its limit.
func requireBoundedMemory(t *testing.T, s *gapSet) {
	gapBytes, recentBytes := 0, 0
	add := func(a, b string) bool {
		gapBytes += len(a) + len(b) + gapOverheadBytes
		return true
	}
	s.gaps.Scan(add)
	s.kept.Scan(add)
	for _, key := range s.recent {
		recentBytes += len(key) + gapOverheadBytes
	}
	requireSame(t, []int{gapBytes, recentBytes}, []int{s.gapBytes, s.recentBytes})
	if max(gapBytes, recentBytes) > s.bytesMax {
		t.Fatalf("the gaps have %d bytes and the recent keys %d, but the limit is %d", gapBytes, recentBytes, s.bytesMax)
	}
}

// scattered returns another key for each number, in no order.
func scattered(n uint64) uint64 { return n * 0x9e3779b97f4a7c15 }

// The entries of an index come and go among the tombstones of earlier ones. Each comparison stands for a part of a seek.
func TestListingOfEntriesDoesNotSeekEachOfThem(t *testing.T) {
	const open = 40
	compare, comparisons := pebble.DefaultComparer.Compare, new(atomic.Int64)
	t.Cleanup(func() { pebble.DefaultComparer.Compare = compare })
	pebble.DefaultComparer.Compare = func(a, b []byte) int {
		comparisons.Add(1)
		return compare(a, b)
	}
	store := openTreeKeys(t, testDir, new(stepCounter).options(t))
	tree := (&rowStore{db: store.db}).NewTree()
	var next uint64
	advance := func(jobs int) {
		for range jobs {
			tree.Set(encodeKey(scattered(next)), nil)
			tree.Delete(encodeKey(scattered(next - open)))
			next++
		}
	}
	list := func() { require.Len(t, firstKeys(tree.Range(rows.Span{}), 2*open), open) }
	advance(4000)
	for range 3 * open {
		list()
		advance(1)
	}
	before := comparisons.Load()
	list()
	require.Less(t, comparisons.Load()-before, int64(open), "the listing seeks its entries")
	require.NoError(t, store.close())
}
