package server

import (
	"runtime/debug"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/internal/wire"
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

func TestVersionComesFromTheBuildInfo(t *testing.T) {
	t.Parallel()
	of := func(main debug.Module, deps ...*debug.Module) string {
		return versionOf(&debug.BuildInfo{Main: main, Deps: deps, Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef"}}})
	}
	require.Equal(t, "v1.2.3", of(debug.Module{Path: modulePath, Version: "v1.2.3"}))
	require.Equal(t, wire.Release+"+0123456789ab", of(debug.Module{Path: modulePath, Version: "(devel)"}))
	require.Equal(t, wire.Release+"+abcdef012345", of(debug.Module{Path: modulePath, Version: "v0.0.0-20260131140500-abcdef012345"}))
	require.Equal(t, wire.Release+"+abcdef012345.dirty", of(debug.Module{Path: modulePath, Version: "v0.2.1-0.20260131140500-abcdef012345+dirty"}))
	app := debug.Module{Path: "example.com/app", Version: "v9.9.9"}
	require.Equal(t, "v1.2.3", of(app, &debug.Module{Path: modulePath, Version: "v1.2.3"}))
	replaced := debug.Module{Path: modulePath, Version: "v1.2.3", Replace: &debug.Module{Path: "../oarlock"}}
	require.Equal(t, wire.Release, of(app, &replaced), "the commit is the application's")
}
