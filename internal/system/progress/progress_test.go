package progress

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

func TestTimeoutCountsFromTheLastNoteOfAnyDerivedContext(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		outer, cancel := WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		inner, cancel := WithTimeout(outer, time.Hour)
		defer cancel()
		derived, cancel := context.WithCancel(inner)
		defer cancel()
		began := time.Now()
		for range 5 {
			time.Sleep(time.Second)
			Note(derived)
		}
		<-derived.Done()
		require.Equal(t, 7*time.Second, time.Since(began))
		for _, ctx := range []context.Context{outer, inner, derived} {
			require.Equal(t, context.DeadlineExceeded, ctx.Err())
			require.Equal(t, context.DeadlineExceeded, context.Cause(ctx))
		}
	})
}

func TestNotesDoNotPostponeTheCallersDeadline(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cause := errors.New("the caller's deadline")
		caller, cancel := context.WithTimeoutCause(t.Context(), 3500*time.Millisecond, cause)
		defer cancel()
		ctx, cancel := WithTimeout(caller, 2*time.Second)
		defer cancel()
		for range 4 {
			time.Sleep(time.Second)
			Note(ctx)
		}
		require.Equal(t, context.DeadlineExceeded, ctx.Err())
		require.Equal(t, cause, context.Cause(ctx))
	})
}
