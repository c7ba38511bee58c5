package pebblestate

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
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
		require.Less(t, inCommands, jobs*gapStepsDefault, name)
		require.Less(t, inQueries, jobs*gapStepsDefault, name)
		require.NoError(t, m.Close())
	}
}
