package prefetch_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/system/prefetch"
)

func TestEverySliceCanBePrefetchedWithoutAllocating(t *testing.T) {
	require.Zero(t, testing.AllocsPerRun(1, func() {
		var large [3][700]byte
		prefetch.Value(&large)
		prefetch.Value((*int)(nil))
		prefetch.Value(new(struct{}))
		prefetch.End([]int(nil))
		for capacity := range len(large) + 1 {
			for length := range capacity + 1 {
				prefetch.Start(large[:length:capacity])
				prefetch.End(large[:length:capacity])
				prefetch.String("abc"[:length])
			}
		}
	}))
}
