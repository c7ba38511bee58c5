package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestDurationIsCountedInTheSmallestFittingBucket(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		d := time.Duration(rapid.Int64Range(-1, int64(time.Minute)).Draw(t, "duration"))
		if rapid.Bool().Draw(t, "at a limit") {
			limit, _ := durationStatus{}.Limit(rapid.IntRange(0, durationBuckets-2).Draw(t, "bucket"))
			d = limit + time.Duration(rapid.IntRange(-1, 1).Draw(t, "beside it"))
		}
		var h histogram
		h.add(d)
		s := h.status()
		require.EqualValues(t, 1, s.Count)
		require.Equal(t, max(d, 0), s.Sum)
		for bucket, n := range s.Buckets {
			if n == 0 {
				continue
			}
			limit, limited := durationStatus{}.Limit(bucket)
			require.True(t, !limited || d <= limit, "%v in the bucket up to %v", d, limit)
			if bucket > 0 {
				below, _ := durationStatus{}.Limit(bucket - 1)
				require.Greater(t, d, below)
			}
		}
	})
}

func TestCountingADurationAllocatesNothing(t *testing.T) {
	var h histogram
	require.Zero(t, testing.AllocsPerRun(100, func() { h.add(time.Millisecond) }))
}
