package servertest_test

import (
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// busyMachine takes time for each query and restore. A query contains its caller's deadline.
type busyMachine struct {
	statemachine.StateMachine
	late atomic.Int32 // the queries that have begun after their deadline
}

func newBusyMachine(raft.ServerID) statemachine.StateMachine {
	return &busyMachine{StateMachine: kv.New()}
}

func (m *busyMachine) Query(query []byte) ([]byte, error) {
	deadline, err := time.Parse(time.RFC3339Nano, string(query))
	if time.Since(deadline) > 0 {
		m.late.Add(1)
	}
	time.Sleep(20 * time.Millisecond)
	return nil, err
}

func (m *busyMachine) Restore(from io.Reader) error {
	time.Sleep(5 * time.Second)
	return m.StateMachine.Restore(from)
}

type outcome chan error

func (o outcome) Complete(_ []byte, err error) { o <- err }

// leavingOutcome is like the completion of the C library.
type leavingOutcome struct{ outcome }

func (leavingOutcome) EndsWithContext() {}

func TestSubmittedQueryIsAnsweredAlthoughItsContextHasEnded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Machine: newBusyMachine})
		leader, _ := leaderAndFollower(t.Context(), t, c)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		done := make(outcome, 1)
		c.Server(leader).SubmitQueryContext(ctx, raft.DefaultGroup, time.Now().AppendFormat(nil, time.RFC3339Nano), done)
		require.NoError(t, <-done)
	})
}

func TestQueryIsSkippedExactlyIfItsCallerHasLeft(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Machine: newBusyMachine})
		leader, _ := leaderAndFollower(t.Context(), t, c)
		s := c.Server(leader)
		ways := []func(context.Context, []byte, ...raft.Consistency) ([]byte, error){
			c.Client().Query,
			c.Client().Group(raft.DefaultGroup).Query,
			func(ctx context.Context, q []byte, level ...raft.Consistency) ([]byte, error) {
				return s.Query(ctx, raft.DefaultGroup, q, level...)
			},
			func(ctx context.Context, q []byte, _ ...raft.Consistency) ([]byte, error) {
				return s.QueryLocal(ctx, raft.DefaultGroup, q)
			},
			func(ctx context.Context, q []byte, level ...raft.Consistency) ([]byte, error) {
				done := make(outcome, 1)
				s.SubmitQueryContext(ctx, raft.DefaultGroup, q, leavingOutcome{done}, level...)
				return nil, <-done
			},
		}
		var callers sync.WaitGroup
		for range 400 {
			ask, level := ways[random.IntN(len(ways))], []raft.Consistency{{}, {Level: raft.Stale}}[random.IntN(2)]
			patient, deadline := random.IntN(10) == 0, time.Now().Add(time.Duration(random.Int64N(int64(time.Second))))
			if patient {
				deadline = deadline.Add(time.Hour)
			}
			callers.Go(func() {
				ctx, cancel := context.WithDeadline(t.Context(), deadline)
				defer cancel()
				if _, err := ask(ctx, deadline.AppendFormat(nil, time.RFC3339Nano), level); err != nil {
					assert.False(t, patient, err)
					assert.ErrorIs(t, err, context.DeadlineExceeded)
				}
			})
		}
		callers.Wait()
		time.Sleep(10 * time.Second)
		require.Zero(t, c.Machine(leader).(*busyMachine).late.Load())
	})
}

func TestFullLeaderIsNamedByItsStatusAndByItsClients(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{
			Machine: newBusyMachine, Configure: func(_ raft.ServerID, o *server.Options) { o.Clients.ConnectionsMax = 1 },
		})
		leader, _ := leaderAndFollower(t.Context(), t, c)
		require.Empty(t, c.Server(leader).Status().Troubles)
		late, err := c.NewClient(client.Options{})
		require.NoError(t, err)
		for _, to := range []*client.Client{late, late.Group(raft.DefaultGroup)} {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			require.ErrorContains(t, to.Barrier(ctx), "sizes.client_connections_max")
			cancel()
		}
		require.NoError(t, late.Close())
		require.Regexp(t, "refused.*sizes.client_connections_max", c.Server(leader).Status().Troubles)
		time.Sleep(61 * time.Second)
		require.Empty(t, c.Server(leader).Status().Troubles)
	})
}

func TestRestoringVoterHasANote(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Machine: newBusyMachine})
		_, follower := leaderAndFollower(t.Context(), t, c)
		require.NoError(t, c.Server(follower).TakeSnapshot(t.Context(), raft.DefaultGroup))
		require.NoError(t, c.Stop(follower))
		require.NoError(t, c.Start(follower))
		time.Sleep(time.Second)
		require.Regexp(t, "still restoring", c.Server(follower).Status().Notes)
		require.NoError(t, c.Settle(t.Context()))
		synctest.Wait() // Settle can see the restored index just before the job returns.
		require.Empty(t, c.Server(follower).Status().Notes)
	})
}

func TestAdminCallsRestartAnInnerTimeoutButTheirRetriesDoNot(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Machine: newBusyMachine})
		hung, endHung := context.WithTimeout(t.Context(), time.Minute)
		defer endHung()
		ctx, cancel := progress.WithTimeout(hung, 3*time.Second)
		defer cancel()
		for range 4 {
			_, err := c.Client().Members(ctx)
			require.NoError(t, err)
			time.Sleep(2 * time.Second)
		}
		require.NoError(t, c.Crash(1))
		require.NoError(t, c.Crash(2))
		_, err := c.Client().Members(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, hung.Err())

		ctx, cancel = progress.WithTimeout(hung, 3*time.Second)
		defer cancel()
		for muted := progress.Mute(ctx); ctx.Err() == nil; time.Sleep(time.Second) {
			progress.Note(muted)
		}
		require.NoError(t, hung.Err())
	})
}
