package goheap

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLeaksAreSearchedInTheHeapButNotInTheKernelsPages(t *testing.T) {
	const heap = uint64(0x7f7ffc000000 + 3*arenaBytes)
	for name, vdso := range map[string]uint64{
		"none":          0,
		"far below":     0x7f0000000000,
		"just below":    heap - arenaBytes/2,
		"shortly above": heap + 1300<<20,
		"far above":     0x7fff00000000,
	} {
		t.Run(name, func(t *testing.T) {
			begin, end := Region(heap, vdso)
			require.Less(t, begin, heap)
			require.Greater(t, end, heap+1<<20)
			if vdso != 0 {
				// The kernel's pages are mapped as readable, but reading some of them fails.
				kernel := vdso - 6*4096
				require.True(t, end <= kernel || begin > vdso, "%#x to %#x", begin, end)
			}
		})
	}
}
