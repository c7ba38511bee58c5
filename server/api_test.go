package server_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func TestCallWithACancelledContextIsNotSent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		s := c.leader().server
		why := errors.New("the caller's reason")
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(why)
		for name, call := range map[string]func() error{
			"Propose":      func() error { _, err := s.Propose(ctx, group, nil); return err },
			"ProposeIn":    func() error { _, err := s.ProposeIn(ctx, sessionProposal(1, 1, 1, "x")); return err },
			"Query":        func() error { _, err := s.Query(ctx, group, nil); return err },
			"QueryLocal":   func() error { _, err := s.QueryLocal(ctx, group, nil); return err },
			"Barrier":      func() error { return s.Barrier(ctx, group) },
			"OpenSession":  func() error { _, err := s.OpenSession(ctx, group); return err },
			"KeepSession":  func() error { return s.KeepSession(ctx, group, 1) },
			"CloseSession": func() error { return s.CloseSession(ctx, group, 1) },
			"TakeSnapshot": func() error { return s.TakeSnapshot(ctx, group) },
		} {
			err := call()
			require.ErrorIs(t, err, server.ErrNotSent, name)
			require.ErrorIs(t, err, why, name)
			require.NotErrorIs(t, err, server.ErrUnknown, name)
			require.Equal(t, wire.ClassRefused, wire.ClassOf(err), name)
		}
		require.Empty(t, ledgerOf(c.members[0].machine).commands())
	})
}

func TestTimeoutMakesAProposalUnknownButNotARead(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		for _, m := range c.others(leader) {
			m.stop()
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_, err := leader.server.Propose(ctx, group, []byte("x"))
		require.ErrorIs(t, err, server.ErrUnknown)
		ctx, cancel = context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_, err = leader.server.Query(ctx, group, nil)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, wire.ClassRefused, wire.ClassOf(err))
	})
}

func TestLocalReadWorksWithoutALeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.members[0].start()
		_, err := c.members[0].server.QueryLocal(t.Context(), group, nil)
		require.ErrorIs(t, err, server.ErrNotReady)
		for _, m := range c.members[1:] {
			m.start()
		}
		c.propose("a")
		c.awaitSameState()
		for _, m := range c.members[1:] {
			m.stop()
		}
		time.Sleep(5 * time.Second)
		_, err = c.members[0].server.Query(t.Context(), group, nil)
		require.ErrorIs(t, err, server.ErrNoLeader)
		got, err := c.members[0].server.QueryLocal(t.Context(), group, nil)
		require.NoError(t, err)
		require.Equal(t, ledgerOf(c.members[0].machine).dump(), string(got))
		_, err = c.members[0].server.QueryLocal(t.Context(), 9, nil)
		require.ErrorIs(t, err, server.ErrNoGroup)
	})
}

// checkQueriesAreBounded submits queries of 900 bytes while the machine is blocked. Most must be refused with ErrBusy,
// and all accepted ones must succeed once the machine continues.
func checkQueriesAreBounded(t *testing.T, ask func(s *server.Server, q []byte, done server.Completion)) {
	c := newCluster(t, 1, withSmallLimits).start()
	s := c.leader().server
	l := ledgerOf(c.members[0].machine)
	l.hold, l.holding = make(chan struct{}), make(chan struct{}, 1)
	s.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("hold")}, completion(func([]byte, error) {}))
	<-l.holding
	const n = 500
	answers := make(chan error, n)
	for range n {
		ask(s, make([]byte, 900), completion(func(_ []byte, err error) { answers <- err }))
		time.Sleep(time.Millisecond) // each query gets a turn of its own
	}
	st := s.Status()
	require.Less(t, st.Inbox.Bytes+st.Unapplied.Bytes, int64(100_000))
	close(l.hold)
	busy := 0
	for range n {
		if err := <-answers; err != nil {
			require.ErrorIs(t, err, server.ErrBusy)
			busy++
		}
	}
	require.Greater(t, busy, n/2)
	require.Less(t, busy, n)
	time.Sleep(time.Second)
	st = s.Status()
	require.Zero(t, st.Inbox.Bytes)
	require.Zero(t, st.Unapplied.Bytes)
	answered := make(chan error, 1)
	ask(s, nil, completion(func(_ []byte, err error) { answered <- err }))
	require.NoError(t, <-answered)
}

func TestQueuedLocalReadsAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		checkQueriesAreBounded(t, func(s *server.Server, q []byte, done server.Completion) { s.SubmitLocal(group, q, done) })
	})
}

func TestQueuedLinearizableReadsAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		checkQueriesAreBounded(t, func(s *server.Server, q []byte, done server.Completion) { s.SubmitQuery(group, q, done) })
	})
}

func TestKeepSessionPreventsExpiry(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind, withGroupLimits(raft.GroupLimits{SessionExpiryNanos: int64(6 * time.Second)})).start()
		s := c.leader().server
		kept, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		unused, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		for range 5 {
			time.Sleep(4 * time.Second)
			require.NoError(t, s.KeepSession(t.Context(), group, kept))
		}
		require.ErrorIs(t, s.KeepSession(t.Context(), group, unused), server.ErrSessionExpired)
		require.ErrorIs(t, s.KeepSession(t.Context(), group, 0), server.ErrMalformed)
		_, err = s.ProposeIn(t.Context(), sessionProposal(kept, 1, 1, "a"))
		require.NoError(t, err)
		require.Equal(t, []string{"a"}, ledgerOf(c.leader().machine).commands(), "to keep a session executes nothing")
	})
}

func TestSubmitBatchCompletesEachProposalOnceAndInOrder(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		s := c.leader().server
		const n = 100
		answers := make(chan string, 2*n)
		var batch []server.Submission
		for i := range n {
			p := server.Proposal{Group: group, Kind: raft.KindCommand, Command: fmt.Appendf(nil, "command %d", i)}
			if i%10 == 3 {
				p.Group = 77 // this group does not exist
			}
			batch = append(batch, server.Submission{Proposal: p, Done: completion(func(result []byte, err error) {
				if err != nil {
					require.ErrorIs(t, err, server.ErrNoGroup)
					return
				}
				answers <- string(result)
			})})
		}
		s.SubmitBatch(batch)
		clear(batch) // the caller may reuse the slice
		for i := range n * 9 / 10 {
			require.Equal(t, fmt.Sprint(i+1), <-answers, "the ledger counts commands in order")
		}
		require.Empty(t, answers)
	})
}

func TestOptionsSubscriptionReceivesTheFirstEvent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		subscription := server.NewSubscription(100)
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) { o.Subscription = subscription }
		}).start()
		c.leader()
		for e := range subscription.Events() {
			if e.Kind == server.EventRole && e.Role == raft.RoleLeader {
				break
			}
		}
		c.members[0].stop()
		for range subscription.Events() { // the loop ends because Close closes the subscription
		}
		require.Zero(t, subscription.Dropped())
	})
}

func TestAnsweringBracketsEachBatchEvenAfterAPanic(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var reported []string // written only on the apply goroutine, so it needs no lock
		var between atomic.Bool
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) {
				o.Answering = func(g raft.GroupID, begins bool) {
					between.Store(begins)
					reported = append(reported, fmt.Sprint(g, begins))
				}
			}
		}).start()
		s := c.leader().server
		answered := make(chan error, 10)
		for range 3 {
			s.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("a")}, completion(func(_ []byte, err error) {
				if !between.Load() {
					err = errors.New("an answer outside of a step")
				}
				answered <- err
			}))
		}
		for range 3 {
			require.NoError(t, <-answered)
		}
		s.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("a")}, completion(func([]byte, error) {
			defer close(answered)
			panic("a waiter's")
		}))
		<-answered
		synctest.Wait()
		require.False(t, between.Load())
		require.NotEmpty(t, reported)
		for i, line := range reported {
			require.Equal(t, fmt.Sprint(group, i%2 == 0), line)
		}
	})
}
