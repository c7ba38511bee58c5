package clock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBackoffDoublesUpToItsLimitAndBeginsAgainAfterAReset(t *testing.T) {
	delays := NewBackoff(3, 20)
	for range 2 {
		for _, want := range []time.Duration{3, 6, 12, 20, 20} {
			require.Equal(t, want, delays.Next())
		}
		delays.Reset()
	}
}
