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
)

// fakeOutput is a log destination that can block or fail.
type reader struct {
	mu     sync.Mutex
	text   strings.Builder
	asleep chan struct{} // if non-nil, writes block until the channel is closed
	err    error
}

func (r *reader) Write(p []byte) (int, error) {
	r.mu.Lock()
	asleep := r.asleep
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

func (r *reader) wake() {
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.asleep)
	r.asleep = nil
}

func (r *reader) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
}

func (r *reader) lines() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Split(strings.TrimSuffix(r.text.String(), "\n"), "\n")
}

func open(r *reader) (*slog.Logger, *Queue) {
	return Wrap(slog.New(slog.NewTextHandler(r, nil)), slog.String("component", "server"))
}

func TestLinesArriveInTheirOrderWithTheirAttributes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &reader{}
		log, q := open(r)
		log.With("a", 1).WithGroup("g").Info("first", "b", 2)
		log.Warn("second")
		require.True(t, q.Flush(time.Second))
		require.Len(t, r.lines(), 2)
		require.Contains(t, r.lines()[0], "msg=first a=1 g.b=2")
		require.Contains(t, r.lines()[1], "level=WARN msg=second")
		require.Zero(t, q.Lost())
	})
}

func TestSleepingReaderHoldsNobodyUpAndLearnsWhatItMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &reader{asleep: make(chan struct{})}
		log, q := open(r)
		for range linesMax + 101 { // One line is being written, linesMax are queued, and 100 are lost.
			log.Info("line")
			synctest.Wait()
		}
		require.EqualValues(t, 100, q.Lost())
		require.ErrorContains(t, q.Trouble(), "100")
		r.wake()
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
		require.NoError(t, q.Trouble())
		log.Info("after")
		synctest.Wait()
		require.Contains(t, r.lines()[linesMax+2], "msg=after")
	})
}

func TestWhatWaitsIsBoundedInBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &reader{asleep: make(chan struct{})}
		log, q := open(r)
		for range 10 {
			log.Info("large", "error", errors.New(strings.Repeat("x", bytesMax/4)))
		}
		require.EqualValues(t, 7, q.Lost())
		r.wake()
		synctest.Wait()
	})
}

func TestFullDiskCostsLinesAndSaysHowManyWhenThereIsRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &reader{err: errors.New("no space left on device")}
		log, q := open(r)
		for range 3 {
			log.Info("lost")
		}
		synctest.Wait()
		require.EqualValues(t, 3, q.Lost())
		require.ErrorContains(t, q.Trouble(), "no space left on device")
		time.Sleep(time.Hour)
		r.fail(nil)
		time.Sleep(retryMax + time.Second) // The notice must appear although nothing new is logged.
		require.Len(t, r.lines(), 1)
		require.Contains(t, r.lines()[0], `msg="log lines were lost" component=server lines=3`)
		require.NoError(t, q.Trouble())
	})
}

type rude struct {
	slog.Handler
	do func()
}

func (h rude) Handle(ctx context.Context, r slog.Record) error {
	if r.Message == "rude" {
		h.do()
	}
	return h.Handler.Handle(ctx, r)
}

func TestHandlerThatPanicsOrExitsLosesItsLineAlone(t *testing.T) {
	for name, do := range map[string]func(){"panics": func() { panic("no") }, "exits": runtime.Goexit} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &reader{}
				log, q := Wrap(slog.New(rude{slog.NewTextHandler(r, nil), do}))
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

func TestCloseWaitsForAReaderAndNotForOneThatSleeps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &reader{}
		log, q := open(r)
		log.Info("last words")
		q.Close(time.Second)
		require.Contains(t, r.lines()[0], "last words")
		log.Info("too late")
		synctest.Wait()
		require.Len(t, r.lines(), 1)

		r = &reader{asleep: make(chan struct{})}
		log, q = open(r)
		log.Info("one")
		log.Info("two")
		before := time.Now()
		q.Close(time.Second)
		require.Equal(t, time.Second, time.Since(before))
		r.wake()
		synctest.Wait()
		require.Len(t, r.lines(), 1, "a call of the handler began after Close")
	})
}

func TestLoggerIsWrappedOnce(t *testing.T) {
	log, q := open(&reader{})
	again, none := Wrap(log.With("a", 1))
	require.Nil(t, none)
	require.Same(t, q, Of(again))
	discard, none := Wrap(slog.New(slog.DiscardHandler))
	require.Nil(t, none)
	require.Nil(t, Of(discard))
	none.Close(time.Second)
}
