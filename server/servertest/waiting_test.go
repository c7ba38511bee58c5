package servertest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

// All tests here run in virtual time, so their durations are exact.

type answer struct {
	value string
	err   error
}

// answers is a Completion for queries of the key-value store.
type answers chan answer

func (a answers) Complete(result []byte, err error) {
	var value []byte
	if err == nil {
		value, _, err = kv.DecodeGet(result)
	}
	a <- answer{string(value), err}
}

func exists(key string) []byte { return kv.GetChanged([]byte(key), nil) }

// submitWaiters starts n calls on a client that wait for a key.
func submitWaiters(t *testing.T, c *client.Client, n int, key string, consistency ...client.Consistency) answers {
	done := make(answers, n)
	for range n {
		_, err := c.Submit(client.OpQuery, exists(key), done, consistency...)
		require.NoError(t, err)
	}
	return done
}

// waitersOf sums the counters of the given servers, after they have had time to act.
func waitersOf(c *servertest.Cluster, ids ...raft.ServerID) (sum server.WaiterCounts) {
	time.Sleep(50 * time.Millisecond)
	for _, id := range ids {
		st, _ := c.Server(id).GroupStatus(raft.DefaultGroup)
		sum.Waiting, sum.Wakeups = sum.Waiting+st.Waiters.Waiting, sum.Wakeups+st.Waiters.Wakeups
		sum.Returned, sum.Refused = sum.Returned+st.Waiters.Returned, sum.Refused+st.Waiters.Refused
	}
	return sum
}

func leaderAndFollower(ctx context.Context, t *testing.T, c *servertest.Cluster) (leader, follower raft.ServerID) {
	put(ctx, t, c, "warm", "up")
	require.NoError(t, c.Settle(ctx))
	leader, err := c.Leader(ctx)
	require.NoError(t, err)
	return leader, leader%3 + 1
}

func TestWriteWakesOnlyTheWaitersOfItsTopic(t *testing.T) {
	runCluster(t, servertest.Options{}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		leader, _ := leaderAndFollower(ctx, t, c)
		// These are more than the client's and the server's limits on calls in flight.
		others, mine := submitWaiters(t, c.Client(), 2500, "other"), submitWaiters(t, c.Client(), 2, "mine")
		time.Sleep(time.Minute)
		put(ctx, t, c, "mine", "1")
		require.Equal(t, answer{value: "1"}, <-mine)
		require.Equal(t, answer{value: "1"}, <-mine)
		require.Equal(t, "1", get(ctx, t, c, "mine"))
		require.Equal(t, server.WaiterCounts{Waiting: 2500, Wakeups: 2}, waitersOf(c, leader))
		put(ctx, t, c, "other", "2")
		for range 2500 {
			require.Equal(t, answer{value: "2"}, <-others)
		}
	})
}

func TestExpiryWakesWaiters(t *testing.T) {
	runCluster(t, servertest.Options{}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		_, err := c.Propose(ctx, kv.PutExpiring([]byte("lease"), []byte("x"), int64(5*time.Second)))
		require.NoError(t, err)
		began := time.Now()
		_, err = c.Query(ctx, kv.GetMissing([]byte("lease")))
		require.NoError(t, err)
		require.InDelta(t, 5, time.Since(began).Seconds(), 0.1)
	})
}

func TestFollowerWithAWaiterLearnsOfACommitBeforeTheNextHeartbeat(t *testing.T) {
	runCluster(t, servertest.Options{}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		_, follower := leaderAndFollower(ctx, t, c)
		for round := range 40 {
			key, done := strconv.Itoa(round), make(answers, 1)
			c.Server(follower).SubmitQueryContext(ctx, raft.DefaultGroup, exists(key), done)
			time.Sleep(time.Duration(round*round*round) * 70 * time.Microsecond)
			put(ctx, t, c, key, "x")
			acknowledged := time.Now()
			require.Equal(t, answer{value: "x"}, <-done)
			require.LessOrEqual(t, time.Since(acknowledged), time.Millisecond, "round %d", round)
		}
	})
}

func TestWaiterEndsWithItsContextAndItsClient(t *testing.T) {
	runCluster(t, servertest.Options{}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		leader, follower := leaderAndFollower(ctx, t, c)
		for name, query := range map[string]func(context.Context) ([]byte, error){
			"client": func(ctx context.Context) ([]byte, error) { return c.Query(ctx, exists("k")) },
			"server": func(ctx context.Context) ([]byte, error) {
				return c.Server(follower).Query(ctx, raft.DefaultGroup, exists("k"))
			},
			"local": func(ctx context.Context) ([]byte, error) {
				return c.Server(follower).QueryLocal(ctx, raft.DefaultGroup, exists("k"))
			},
		} {
			short, cancel := context.WithTimeout(ctx, 20*time.Second)
			_, err := query(short)
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded, name)
			require.ErrorIs(t, err, server.ErrNotSent, name)
			require.ErrorContains(t, err, "no answer yet", name)
			require.Equal(t, server.WaiterCounts{}, waitersOf(c, leader, follower), name)
		}
		own, err := c.NewClient(client.Options{})
		require.NoError(t, err)
		done := submitWaiters(t, own, 3, "k")
		time.Sleep(time.Second)
		require.EqualValues(t, 3, waitersOf(c, leader).Waiting)
		require.NoError(t, own.Close())
		require.ErrorIs(t, (<-done).err, client.ErrClosed)
		require.Zero(t, waitersOf(c, leader).Waiting)
	})
}

func TestServerDropsTheWaitersOfASilentClient(t *testing.T) {
	runCluster(t, servertest.Options{}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		leader, _ := leaderAndFollower(ctx, t, c)
		near, far := net.Pipe()
		defer near.Close()
		go c.Server(leader).ServeConn(far)
		_, err := near.Write(wire.AppendClientRequest(nil, &wire.ClientRequest{ID: 1, Method: wire.MethodWait, Group: 1, Body: exists("k")}))
		require.NoError(t, err)
		time.Sleep(29 * time.Second)
		require.EqualValues(t, 1, waitersOf(c, leader).Waiting)
		time.Sleep(time.Second)
		require.Zero(t, waitersOf(c, leader).Waiting)
	})
}

func TestWaitersAboveALimitAreRefused(t *testing.T) {
	limits := func(_ raft.ServerID, o *server.Options) { o.WaitersMax, o.Clients.WaitersMax = 5, 3 }
	runCluster(t, servertest.Options{Configure: limits}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		leader, _ := leaderAndFollower(ctx, t, c)
		first := submitWaiters(t, c.Client(), 4, "k")
		refused := (<-first).err
		require.ErrorIs(t, refused, client.ErrTooManyWaiters)
		require.ErrorContains(t, refused, "ClientOptions.WaitersMax")
		require.EqualValues(t, 3, waitersOf(c, leader).Waiting)

		_, err := c.Server(leader).Query(ctx, raft.DefaultGroup, exists(string(make([]byte, 2048))))
		require.ErrorIs(t, err, server.ErrTooManyWaiters, "a large query counts several times")
		require.ErrorContains(t, err, "sizes.waiters_max")

		put(ctx, t, c, "k", "v")
		require.Equal(t, server.WaiterCounts{Wakeups: 3, Refused: 1}, waitersOf(c, leader))
		again := submitWaiters(t, c.Client(), 3, "l")
		require.EqualValues(t, 3, waitersOf(c, leader).Waiting, "answered waiters have released their share")
		require.Empty(t, again)
	})
}

func TestWaitersLeaveAServerThatCannotFollowTheGroup(t *testing.T) {
	slowtest.Mark(t)
	faults := map[string]func(c *servertest.Cluster, id raft.ServerID) error{
		"isolated": func(c *servertest.Cluster, id raft.ServerID) error { c.Isolate(id); return nil },
		"stopped":  (*servertest.Cluster).Stop,
		"crashed":  (*servertest.Cluster).Crash,
	}
	for name, fault := range faults {
		for _, level := range []raft.Level{client.Linearizable, client.Stale} {
			for _, from := range []client.ReadFrom{client.ReadLeader, client.ReadAny} {
				t.Run(fmt.Sprint(name, level, from), func(t *testing.T) {
					runCluster(t, servertest.Options{}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
						leaderAndFollower(ctx, t, c)
						own, err := c.NewClient(client.Options{ReadFrom: from, Seed: 5})
						require.NoError(t, err)
						done := submitWaiters(t, own, 3, "k", client.Consistency{Level: level})
						time.Sleep(time.Second)
						holder := raft.ServerID(1)
						for waitersOf(c, holder).Waiting == 0 {
							holder++
						}
						require.NoError(t, fault(c, holder))
						time.Sleep(3 * time.Second)
						put(ctx, t, c, "k", "v")
						time.Sleep(10 * time.Millisecond)
						require.Len(t, done, 3)
						require.Equal(t, answer{value: "v"}, <-done)
					})
				})
			}
		}
	}
}

func TestLocalWaiterIsGivenBackWithTheIndexThatItHasRead(t *testing.T) {
	runCluster(t, servertest.Options{}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		_, follower := leaderAndFollower(ctx, t, c)
		stale, done := server.Consistency{Level: server.Stale}, make(answers, 2)
		c.Server(follower).SubmitQueryContext(ctx, raft.DefaultGroup, exists("k"), done, stale)
		put(ctx, t, c, "other", "x")
		require.EqualValues(t, 1, waitersOf(c, follower).Waiting)
		c.Isolate(follower)
		err := (<-done).err
		require.ErrorIs(t, err, server.ErrNoLeader)
		require.Greater(t, wire.ResumeAfter(stale, err).MinIndex, raft.Index(1))

		c.Server(follower).SubmitQuery(raft.DefaultGroup, exists("k"), done, stale)
		require.ErrorIs(t, (<-done).err, server.ErrQuery, "SubmitQuery does not wait")
	})
}

// hooked is a key-value store that calls a function after each query.
type hooked struct {
	*kv.Machine
	afterQuery func(err error)
	unmarked   bool
}

func (h hooked) Query(q []byte) ([]byte, error) {
	result, err := h.Machine.Query(q)
	h.afterQuery(err)
	return result, err
}

func (h hooked) MarkedTopics() *statemachine.Topics {
	if h.unmarked {
		return nil
	}
	return h.Machine.MarkedTopics()
}

func runHooked(t *testing.T, h hooked, test func(t *testing.T, ctx context.Context, c *servertest.Cluster)) {
	runCluster(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine {
		h.Machine = kv.New()
		return h
	}}, test)
}

func TestWriteDuringAConcurrentQueryIsNotLost(t *testing.T) {
	for slowRun := int32(1); slowRun <= 2; slowRun++ {
		var runs atomic.Int32
		runHooked(t, hooked{afterQuery: func(error) {
			if runs.Add(1) == slowRun {
				time.Sleep(100 * time.Millisecond)
			}
		}}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
			put(ctx, t, c, "warm", "up")
			done := make(answers, 1)
			go func() { done.Complete(c.Server(1).Query(ctx, raft.DefaultGroup, exists("k"))) }()
			synctest.Wait()
			put(ctx, t, c, "k", "v")
			require.Equal(t, answer{value: "v"}, <-done)
		})
	}
}

func TestManyWokenWaitersDoNotDelayAWrite(t *testing.T) {
	var slow atomic.Bool
	runHooked(t, hooked{unmarked: true, afterQuery: func(error) {
		if slow.Load() {
			time.Sleep(100 * time.Microsecond)
		}
	}}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		put(ctx, t, c, "warm", "up")
		done := submitWaiters(t, c.Client(), 2000, "k")
		require.EqualValues(t, 2000, waitersOf(c, 1).Waiting)
		slow.Store(true)
		for range 20 { // a machine without marks wakes all waiters at each write
			began := time.Now()
			put(ctx, t, c, "other", "x")
			require.LessOrEqual(t, time.Since(began), 2*time.Millisecond)
			time.Sleep(3 * time.Millisecond)
		}
		put(ctx, t, c, "k", "v")
		for range 2000 {
			require.Equal(t, answer{value: "v"}, <-done)
		}
	})
}

func TestPanicOfAWokenQueryFailsOnlyThatQuery(t *testing.T) {
	var panicked atomic.Bool
	runHooked(t, hooked{afterQuery: func(err error) {
		if err == nil && !panicked.Swap(true) {
			panic(errors.New("a bug"))
		}
	}}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		put(ctx, t, c, "warm", "up")
		done := submitWaiters(t, c.Client(), 2, "k")
		require.EqualValues(t, 2, waitersOf(c, 1).Waiting)
		put(ctx, t, c, "k", "v")
		require.ErrorIs(t, (<-done).err, client.ErrQuery)
		require.Equal(t, answer{value: "v"}, <-done)
	})
}

// The other follower commits the entry, so the read index is above what the leader's heartbeat may tell this one.
func TestFollowerReadDoesNotWaitForTheNextHeartbeat(t *testing.T) {
	runCluster(t, servertest.Options{}, func(t *testing.T, ctx context.Context, c *servertest.Cluster) {
		leader, follower := leaderAndFollower(ctx, t, c)
		const delay = time.Millisecond
		require.NoError(t, c.Network().SetFaults(memnet.Faults{DelayMin: delay / 10, DelayMax: delay}))
		for round := range 200 {
			_, err := c.Server(leader).Propose(ctx, raft.DefaultGroup, kv.Put([]byte("key"), []byte("x")))
			require.NoError(t, err)
			began := time.Now()
			require.NoError(t, c.Server(follower).Barrier(ctx, raft.DefaultGroup))
			require.LessOrEqual(t, time.Since(began), 10*delay, "round %d", round)
		}
	})
}
