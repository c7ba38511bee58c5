package apply

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestQueueBehavesLikeASlice(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := rapid.SliceOfN(rapid.IntRange(1, 9), 0, 5).Draw(t, "restored")
		q := queue[int]{all: slices.Clone(want)}
		for element := 10; element < 200; element++ {
			switch at := rapid.IntRange(0, len(want)).Draw(t, "at"); rapid.IntRange(0, 4).Draw(t, "step") {
			case 0:
				q.dropFirst(at)
				want = want[at:]
			case 1:
				if at < len(want) {
					q.remove(at)
					want = slices.Delete(want, at, at+1)
				}
			default:
				q.insert(len(want)-at, element)
				want = slices.Insert(want, len(want)-at, element)
			}
			require.True(t, slices.Equal(want, q.all), "%v, want %v", q.all, want)
		}
	})
}
