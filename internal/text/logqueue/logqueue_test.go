package logqueue

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

// fakeOutput is a log destination that can block or fail.
type fakeOutput struct {
	mu      sync.Mutex
	text    strings.Builder
	blocked chan struct{} // if non-nil, writes block until the channel is closed
	err     error
}

func (r *fakeOutput) Write(p []byte) (int, error) {
	r.mu.Lock()
	asleep := r.blocked
	r.mu.Unlock()
	if asleep != nil {
		<-asleep
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		return 0, r.err
	}
	return r.text.Write(p)
}

func (r *fakeOutput) unblock() {
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.blocked)
	r.blocked = nil
}

func (r *fakeOutput) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
}

func (r *fakeOutput) lines() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Split(strings.TrimSuffix(r.text.String(), "\n"), "\n")
}

func newQueuedLogger(r *fakeOutput) (*slog.Logger, *Queue) {
	return Wrap(slog.New(slog.NewTextHandler(r, nil)), slog.String("component", "server"))
}

func TestLinesKeepTheirOrderAndAttributes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := &fakeOutput{}
		log, q := newQueuedLogger(r)
		log.With("a", 1).WithGroup("g").Info("first", "b", 2)
		log.Warn("second")
		require.True(t, q.Flush(time.Second))
		require.Len(t, r.lines(), 2)
		require.Contains(t, r.lines()[0], "msg=first a=1 g.b=2")
		require.Contains(t, r.lines()[1], "level=WARN msg=second")
		require.Zero(t, q.Lost())
	})
}

func TestBlockedOutputDropsLinesInsteadOfBlockingCallers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := &fakeOutput{blocked: make(chan struct{})}
		log, q := newQueuedLogger(r)
		for range linesMax + 101 { // One line is being written, linesMax are queued, and 100 are lost.
			log.Info("line")
			synctest.Wait()
		}
		require.EqualValues(t, 100, q.Lost())
		require.ErrorContains(t, q.Problem(), "100")
		r.unblock()
		synctest.Wait()
		lines := r.lines()
		require.Len(t, lines, linesMax+2)
		notices := 0
		for _, l := range lines {
			if strings.Contains(l, `msg="log lines were lost" component=server lines=100`) {
				notices++
			}
		}
		require.Equal(t, 1, notices)
		require.NoError(t, q.Problem())
		log.Info("after")
		synctest.Wait()
		require.Contains(t, r.lines()[linesMax+2], "msg=after")
	})
}

func TestQueueSizeIsLimitedInBytes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := &fakeOutput{blocked: make(chan struct{})}
		log, q := newQueuedLogger(r)
		for range 10 {
			log.Info("large", "error", errors.New(strings.Repeat("x", bytesMax/4)))
		}
		require.EqualValues(t, 7, q.Lost())
		r.unblock()
		synctest.Wait()
	})
}

func TestLinesLostToAFullDiskAreReportedAfterRecovery(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := &fakeOutput{err: errors.New("no space left on device")}
		log, q := newQueuedLogger(r)
		for range 3 {
			log.Info("lost")
		}
		synctest.Wait()
		require.EqualValues(t, 3, q.Lost())
		require.ErrorContains(t, q.Problem(), "no space left on device")
		time.Sleep(time.Hour)
		r.fail(nil)
		time.Sleep(retryMax + time.Second) // The notice must appear although nothing new is logged.
		require.Len(t, r.lines(), 1)
		require.Contains(t, r.lines()[0], `msg="log lines were lost" component=server lines=3`)
		require.NoError(t, q.Problem())
	})
}

type misbehavingHandler struct {
	slog.Handler
	misbehave func()
}

func (h misbehavingHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Message == "rude" {
		h.misbehave()
	}
	return h.Handler.Handle(ctx, r)
}

func TestHandlerPanicOrExitLosesOnlyOneLine(t *testing.T) {
	for name, do := range map[string]func(){"panics": func() { panic("no") }, "exits": runtime.Goexit} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				r := &fakeOutput{}
				log, q := Wrap(slog.New(misbehavingHandler{slog.NewTextHandler(r, nil), do}))
				log.Info("rude")
				log.Info("next")
				synctest.Wait()
				require.EqualValues(t, 1, q.Lost())
				require.Len(t, r.lines(), 2)
				require.Contains(t, r.lines()[0], "msg=next")
				require.Contains(t, r.lines()[1], "lines=1")
			})
		})
	}
}

func TestCloseFlushesButTimesOutOnBlockedOutput(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := &fakeOutput{}
		log, q := newQueuedLogger(r)
		log.Info("last words")
		q.Close(time.Second)
		require.Contains(t, r.lines()[0], "last words")
		log.Info("too late")
		synctest.Wait()
		require.Len(t, r.lines(), 1)

		r = &fakeOutput{blocked: make(chan struct{})}
		log, q = newQueuedLogger(r)
		log.Info("one")
		log.Info("two")
		before := time.Now()
		q.Close(time.Second)
		require.Equal(t, time.Second, time.Since(before))
		r.unblock()
		synctest.Wait()
		require.Len(t, r.lines(), 1, "a call of the handler began after Close")
	})
}

func TestLoggerIsWrappedOnce(t *testing.T) {
	log, q := newQueuedLogger(&fakeOutput{})
	again, none := Wrap(log.With("a", 1))
	require.Nil(t, none)
	require.Same(t, q, Of(again))
	discard, none := Wrap(slog.New(slog.DiscardHandler))
	require.Nil(t, none)
	require.Nil(t, Of(discard))
	none.Close(time.Second)
}
