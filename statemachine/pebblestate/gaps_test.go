package pebblestate

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// stepsToFirstItem returns how much work Pebble does for a scan that stops at the first key.
func stepsToFirstItem(t *testing.T, v *View) int {
	lower, upper := v.meta.Generation.key(nil, spaceItems, nil), v.meta.Generation.end(spaceItems)
	cursor, err := v.reader.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	require.NoError(t, err)
	defer cursor.Close()
	v.gaps().walk(cursor, lower, upper, func() bool { return false })
	return cursor.Stats().ForwardStepCount[pebble.InternalIterCall] + cursor.Stats().ForwardSeekCount[pebble.InternalIterCall]
}

func TestScanDoesNotPayForEarlierDeletions(t *testing.T) {
	const jobs = 1000
	for name, stride := range map[string]int{"rising keys": 1, "falling keys": jobs - 1, "scattered keys": 377} {
		options := testOptions(vfs.NewMem())
		options.memtableBytes = 0
		m, inCommands, inQueries := mustOpen(t, options), 0, 0
		for i := range jobs {
			key := fmt.Appendf(nil, "%04d", i*stride%jobs)
			m.tx.Set(key, nil)
			inCommands += stepsToFirstItem(t, &m.tx.View)
			m.tx.Delete(key)
			require.NoError(t, m.ApplyDurable(nil, nil, 1, noRecords))
			snapshot, view := m.capture()
			inQueries += stepsToFirstItem(t, view)
			require.NoError(t, snapshot.Close())
		}
		require.Less(t, inCommands, jobs*gapCostMin, name)
		require.Less(t, inQueries, jobs*gapCostMin, name)
		require.NoError(t, m.Close())
	}
}

func TestGapsNeverChangeWhatAScanReturns(t *testing.T) {
	slowtest.Mark(t)
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	m := mustOpen(t, testOptions(vfs.NewMem()))
	defer m.Close()
	randomKey := func() string { return string([]byte{byte(r.IntN(60)), 0}[:1+r.IntN(2)]) }
	current, committed, captured := map[string]bool{}, map[string]bool{}, map[string]bool{}
	snapshot, view := m.capture()
	write := func() {
		key := randomKey()
		m.tx.Set([]byte(key), nil)
		current[key] = true
		if r.IntN(8) > 0 {
			m.tx.Delete([]byte(key))
			delete(current, key)
		}
	}
	scan := func(v *View, keys map[string]bool, during func()) {
		from, to, got := min(randomKey(), randomKey()), max(randomKey(), randomKey()), []string{}
		want := slices.DeleteFunc(slices.Sorted(maps.Keys(keys)), func(key string) bool { return key < from || key >= to })
		for key := range v.Scan([]byte(from), []byte(to)) {
			got = append(got, string(key))
			during()
		}
		require.True(t, slices.Equal(want, got), "got %q, want %q", got, want)
	}
	for range 4000 {
		switch n := r.IntN(40); {
		case n == 0:
			_, _, err := m.Load()
			require.NoError(t, err)
			current = maps.Clone(committed)
		case n < 8:
			require.NoError(t, m.ApplyDurable(nil, nil, 1, noRecords))
			committed = maps.Clone(current)
		case n < 16:
			require.NoError(t, snapshot.Close())
			snapshot, view = m.capture()
			captured = committed
		case n < 28:
			scan(view, captured, write)
		default:
			scan(&m.tx.View, current, func() { write(); scan(&m.tx.View, current, func() {}) })
		}
		write()
	}
	require.NoError(t, snapshot.Close())
}
