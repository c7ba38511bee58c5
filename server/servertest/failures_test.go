package servertest_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// recordingT is a servertest.T that records the errors reported to it.
type recordingT struct {
	mu       sync.Mutex
	errors   []string
	cleanups []func()
}

func (*recordingT) Helper()                           {}
func (h *recordingT) Cleanup(f func())                { h.cleanups = append(h.cleanups, f) }
func (h *recordingT) Fatalf(format string, of ...any) { h.Errorf(format, of...) }
func (h *recordingT) Errorf(format string, of ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.errors = append(h.errors, fmt.Sprintf(format, of...))
}

func (h *recordingT) runCleanups() []string {
	for _, f := range h.cleanups {
		f()
	}
	return h.errors
}

// fragileMachine panics at the command "boom", unless fixed is set.
type fragileMachine struct {
	*kv.Machine
	fixed *atomic.Bool
}

func (f fragileMachine) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	for _, e := range entries {
		if string(e.Command) == "boom" && !f.fixed.Load() {
			f.indexOutOfRange(len(e.Command))
		}
	}
	f.Machine.ApplyBatch(entries, results)
}

func (fragileMachine) indexOutOfRange(n int) int { return []int{1, 2}[n] }

// runFragileCluster runs a test on a cluster of fragileMachines, and returns the errors reported to the test. Only the
// listed servers panic, or all of them if none is listed.
func runFragileCluster(t *testing.T, o servertest.Options, test func(t *testing.T, c *servertest.Cluster, fixed *atomic.Bool), on ...raft.ServerID) (reported []string) {
	bubble.Test(t, func(t *testing.T) {
		var fixed, alwaysFixed atomic.Bool
		alwaysFixed.Store(true)
		o.Machine = func(id raft.ServerID) statemachine.StateMachine {
			if len(on) > 0 && !slices.Contains(on, id) {
				return fragileMachine{kv.New(), &alwaysFixed}
			}
			return fragileMachine{kv.New(), &fixed}
		}
		h := new(recordingT)
		test(t, servertest.Start(h, o), &fixed)
		reported = h.runCleanups()
	})
	return reported
}

func TestPanicOnAllServersFailsTheTestAndCancelsItsCalls(t *testing.T) {
	reported := runFragileCluster(t, servertest.Options{}, func(t *testing.T, c *servertest.Cluster, _ *atomic.Bool) {
		mine := make(chan error, 1)
		put(t.Context(), t, c, "a", "b")
		for _, call := range []func() error{
			func() error { _, err := c.Propose(t.Context(), []byte("boom")); return err },
			func() error { _, err := c.Propose(t.Context(), []byte("boom")); return err },
			func() error { _, err := c.Query(t.Context(), kv.Get([]byte("a"))); return err },
			func() error { _, err := c.Leader(t.Context()); return err },
		} {
			err := call()
			require.ErrorIs(t, err, servertest.ErrStopped)
			require.Regexp(t, `server \d: apply entries \d+ to \d+: panic: runtime error: index out of range \[4\] with length 2, in \S+fragile\S* at \S+failures_test\.go:\d+`, err.Error())
		}
		go func() {
			_, err := c.Client().Propose(t.Context(), []byte("boom"))
			mine <- err
		}()
		require.ErrorIs(t, <-mine, client.ErrClosed, "a client would go on trying")
	})
	require.GreaterOrEqual(t, len(reported), 2)
	for _, each := range reported {
		require.Regexp(t, `^servertest: server \d has stopped after a failure: apply entries \d+ to \d+: panic: runtime error: index out of range`, each)
		require.Regexp(t, `(?m)^ +\S+fragile\S*indexOutOfRange at \S+failures_test\.go:\d+$`, each)
		require.Regexp(t, `(?m)^ +\S+fragile\S*ApplyBatch at \S+failures_test\.go:\d+$`, each)
		require.NotContains(t, each, "internal/apply", "the frames of oarlock are of no use to the author of the machine")
	}
}

func TestPanicOnOneServerFailsTheTestButNotTheCluster(t *testing.T) {
	reported := runFragileCluster(t, servertest.Options{}, func(t *testing.T, c *servertest.Cluster, _ *atomic.Bool) {
		_, err := c.Propose(t.Context(), []byte("boom"))
		require.NotErrorIs(t, err, servertest.ErrStopped)
		put(t.Context(), t, c, "a", "b")
		require.ErrorContains(t, c.Settle(t.Context()), "server 2 has stopped")
	}, 2)
	require.Len(t, reported, 1)
	require.True(t, strings.HasPrefix(reported[0], "servertest: server 2 has stopped after a failure: apply entries "), reported[0])
}

func TestExpectedFailuresDoNotFailTheTest(t *testing.T) {
	reported := runFragileCluster(t, servertest.Options{FailuresExpected: true}, func(t *testing.T, c *servertest.Cluster, fixed *atomic.Bool) {
		require.Empty(t, c.Failures())
		_, err := c.Propose(t.Context(), []byte("boom"))
		require.ErrorIs(t, err, servertest.ErrStopped)
		require.ErrorIs(t, err, client.ErrUnknown)
		require.GreaterOrEqual(t, len(c.Failures()), 2)
		require.ErrorContains(t, c.Failures()[0], "has stopped after a failure: apply entries ")

		fixed.Store(true)
		for _, id := range c.IDs() {
			if err := c.Stop(id); !errors.Is(err, servertest.ErrDown) {
				require.NoError(t, err)
			}
			require.NoError(t, c.Start(id))
		}
		put(t.Context(), t, c, "a", "b")
		require.NoError(t, c.Settle(t.Context()))
	})
	require.Empty(t, reported)
}

func TestCrashAndStopAreNotFailures(t *testing.T) {
	reported := runFragileCluster(t, servertest.Options{}, func(t *testing.T, c *servertest.Cluster, _ *atomic.Bool) {
		put(t.Context(), t, c, "a", "b")
		for _, id := range c.IDs() {
			require.NoError(t, c.Crash(id))
		}
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(errors.New("enough"))
		_, err := c.Leader(ctx)
		require.NotErrorIs(t, err, servertest.ErrStopped, "they may be started again")
		for _, id := range c.IDs() {
			require.NoError(t, c.Start(id))
		}
		require.Equal(t, "b", get(t.Context(), t, c, "a"))
		require.NoError(t, c.Stop(1))
		require.Empty(t, c.Failures())
	})
	require.Empty(t, reported)
}
