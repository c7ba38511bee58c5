package node

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/wire"
)

func TestRetryDoublesItsDelayUntilTheContextEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 800*time.Millisecond)
		defer cancel()
		start := time.Now()
		var attemptMillis []int64
		err := retry(ctx, func() error {
			attemptMillis = append(attemptMillis, time.Since(start).Milliseconds())
			return wire.ErrNoLeader
		})
		require.ErrorIs(t, err, wire.ErrNoLeader)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, []int64{0, 5, 15, 35, 75, 155, 315, 515, 715}, attemptMillis)
	})
}
