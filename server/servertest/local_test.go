package servertest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// localCluster is a cluster in virtual time whose client is in the same process as every server.
type localCluster struct {
	*servertest.Cluster
	client *client.Client

	mu    sync.Mutex
	conns []net.Conn
}

func startLocalCluster(t *testing.T, seed uint64, configure func(raft.ServerID, *server.Options)) *localCluster {
	machine := func(raft.ServerID) statemachine.StateMachine { return &awaitingMachine{counts: map[string]int{}} }
	c := &localCluster{Cluster: servertest.Start(t, servertest.Options{Machine: machine, Seed: seed, Configure: configure})}
	ids := map[string]raft.ServerID{}
	for i, address := range c.Addresses() {
		ids[address] = c.IDs()[i]
	}
	var err error
	c.client, err = c.NewClient(client.Options{Seed: seed, Dial: func(_ context.Context, address string) (net.Conn, error) {
		s := c.Server(ids[address])
		if s == nil {
			return nil, errors.New("the server is down")
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.conns = append(c.conns, s.Connect())
		return c.conns[len(c.conns)-1], nil
	}})
	require.NoError(t, err)
	return c
}

// injectFault disturbs the leader, and undoes that after a while.
func (c *localCluster) injectFault(t *testing.T, random *rand.Rand) {
	leader, err := c.Leader(t.Context())
	require.NoError(t, err)
	heal := c.Heal
	switch random.IntN(4) {
	case 0:
		c.Isolate(leader)
	case 1:
		require.NoError(t, c.Crash(leader))
		heal = func() { require.NoError(t, c.Start(leader)) }
	case 2:
		require.NoError(t, c.Stop(leader))
		heal = func() { require.NoError(t, c.Start(leader)) }
	default:
		c.mu.Lock()
		for _, conn := range c.conns {
			require.NoError(t, conn.Close())
		}
		c.mu.Unlock()
	}
	time.Sleep(time.Duration(random.Int64N(int64(time.Second))))
	heal()
}

type localOutcome struct {
	result []byte
	err    error
}

type outcomeChannel chan localOutcome

func (c outcomeChannel) Complete(result []byte, err error) { c <- localOutcome{result, err} }

// proposeInSomeWay blocks or submits, with or without a deadline. It then overwrites the command, as a caller may.
func proposeInSomeWay(t *testing.T, c *client.Client, way int, command []byte) (o localOutcome) {
	defer clear(command)
	ctx := t.Context()
	if way%4 >= 2 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(way)*time.Millisecond)
		defer cancel()
	}
	if way%2 == 0 {
		o.result, o.err = c.Propose(ctx, command)
		return o
	}
	done := make(outcomeChannel, 1)
	h, err := c.Submit(client.OpPropose, command, done)
	assert.NoError(t, err)
	defer context.AfterFunc(ctx, func() { assert.NoError(t, c.Cancel(h, ctx.Err())) })()
	return <-done
}

func TestLocalProposalsAreExecutedAtMostOnceUnderRandomFaults(t *testing.T) {
	slowtest.Mark(t)
	var unknown, sessions atomic.Int64
	fresh := testcluster.Seed(t)
	// Run fixed seeds too, because the last two checks need faults that a new seed may lack.
	for _, seed := range []uint64{0, 1, 2, 3, 4, 5, fresh, fresh + 1, fresh + 2} {
		bubble.Test(t, func(t *testing.T) {
			c, random := startLocalCluster(t, seed+1, nil), rand.New(rand.NewPCG(seed, 0))
			require.NoError(t, c.Settle(t.Context()))
			outcomes := map[string]*localOutcome{}
			var callers sync.WaitGroup
			for round := range 5 {
				for caller := range 600 {
					name, o, through := fmt.Sprint(round, "/", caller), new(localOutcome), c.client
					outcomes[name] = o
					if seed%3 == 2 {
						through = c.client.Group(raft.DefaultGroup)
					}
					way := random.IntN(800)
					callers.Go(func() {
						*o = proposeInSomeWay(t, through, way, []byte(name))
						assert.True(t, o.err == nil || way%4 >= 2, "%s has no deadline, but failed: %v", name, o.err)
					})
				}
				c.injectFault(t, random)
			}
			callers.Wait()
			require.NoError(t, c.Settle(t.Context()))
			status, _ := c.Server(1).GroupStatus(raft.DefaultGroup)
			sessions.Store(max(sessions.Load(), int64(status.Sessions)))
			counts := c.Machine(1).(*awaitingMachine).counts
			for name := range counts {
				require.NotNil(t, outcomes[name], "%q was never proposed", name)
			}
			for name, o := range outcomes {
				switch {
				case o.err == nil:
					require.Equal(t, [2]any{1, "1"}, [2]any{counts[name], string(o.result)}, name)
				case errors.Is(o.err, client.ErrUnknown):
					unknown.Add(1)
					require.LessOrEqual(t, counts[name], 1, name)
				default:
					require.Zero(t, counts[name], "%s: %v", name, o.err)
				}
			}
		})
	}
	require.Positive(t, unknown.Load(), "the faults had no effect")
	require.Greater(t, sessions.Load(), int64(1), "the client never had more than one session")
}

func TestSubmittedLocalProposalsKeepTheirOrder(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startLocalCluster(t, 1, nil)
		require.NoError(t, c.Settle(t.Context()))
		done := make([]outcomeChannel, 2000)
		for i := range done {
			done[i] = make(outcomeChannel, 1)
			_, err := c.client.Submit(client.OpPropose, []byte("count"), done[i])
			require.NoError(t, err)
		}
		for i := range done {
			require.Equal(t, localOutcome{result: fmt.Append(nil, i+1)}, <-done[i])
		}
	})
}

type readOnlyClients struct{}

func (readOnlyClients) Authorize(net.Conn) server.Client {
	return server.Client{Right: server.RightRead}
}

func TestLocalProposalsKeepToRightsAndSizeLimits(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startLocalCluster(t, 1, func(_ raft.ServerID, o *server.Options) { o.Clients.Authorizer = readOnlyClients{} })
		sessionless, err := c.NewClient(client.Options{Sessionless: true, Dial: func(context.Context, string) (net.Conn, error) {
			return c.Server(1).Connect(), nil
		}})
		require.NoError(t, err)
		_, err = sessionless.Propose(t.Context(), []byte("denied"))
		require.ErrorIs(t, err, client.ErrDenied)
		_, err = sessionless.Propose(t.Context(), bytes.Repeat([]byte("x"), 3<<20))
		require.ErrorIs(t, err, client.ErrTooLarge)
	})
}
