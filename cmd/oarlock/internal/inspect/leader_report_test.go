package inspect

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

// watchedConn calls a function before it sends a request.
type watchedConn struct {
	net.Conn
	before func(request []byte)
}

func (c watchedConn) Write(p []byte) (int, error) {
	c.before(p)
	return c.Conn.Write(p)
}

func TestDistantLeaderConfirmsItsMembers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const roundTrip = 700 * time.Millisecond
		servers := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		require.NoError(t, servers.Client().Barrier(t.Context()))
		c := Cluster{Config: config.Default(), Dialer: remote.Dialer{Dial: func(ctx context.Context, address string) (net.Conn, error) {
			time.Sleep(2 * roundTrip)
			conn, err := servers.Network().DialAddress(ctx, address)
			return watchedConn{conn, func([]byte) { time.Sleep(roundTrip) }}, err
		}}}
		for leader := range c.AskEach(map[raft.ServerID]string{1: memnet.Address(1)}, raft.DefaultGroup, StatusTimeout) {
			require.NoError(t, leader.Err)
			attempt, cancel := c.limitAttempt(t.Context(), raft.DefaultGroup, &leader, 0)
			_, err := c.queryLeader(attempt, raft.DefaultGroup, &leader, time.Time{})
			cancel()
			require.NoError(t, err)
		}
		time.Sleep(roundTrip) // A last ping may be on its way.
	})
}

func TestSuccessorIsAskedIfLeadershipMovesDuringASlowAnswer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const waitMax = 20 * time.Millisecond
		servers := servertest.Start(t, servertest.Options{Servers: 3, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		require.NoError(t, servers.Client().Barrier(t.Context()))
		old, err := servers.Leader(t.Context())
		require.NoError(t, err)
		successor := old%3 + 1
		var statusRequests atomic.Int32
		moveBeforeSecondStatus := func(request []byte) { // The first one belongs to the search.
			if bytes.Contains(request, []byte("status")) && statusRequests.Add(1) == 2 {
				assert.NoError(t, servers.Server(old).TransferLeadership(t.Context(), raft.DefaultGroup, successor))
				time.Sleep(waitMax)
			}
		}
		c := Cluster{Config: config.Default(), Dialer: remote.Dialer{Dial: func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := servers.Network().DialAddress(ctx, address)
			if address != memnet.Address(old) {
				return conn, err
			}
			return watchedConn{conn, moveBeforeSecondStatus}, err
		}}}
		for _, id := range servers.IDs() {
			c.Config.Members = append(c.Config.Members, config.Member{ID: id, Address: memnet.Address(id)})
		}
		at, _, err := c.AskLeader(t.Context(), raft.DefaultGroup, waitMax, time.Time{})
		require.NoError(t, err)
		require.Equal(t, successor, at.Status.Server)
	})
}

// slowMachine takes half a minute for each command.
type slowMachine struct{ statemachine.StateMachine }

func (m slowMachine) Apply(entry statemachine.Entry) []byte {
	time.Sleep(30 * time.Second)
	return m.StateMachine.Apply(entry)
}

func TestBusyLeaderIsAwaitedUntilTheDeadline(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		servers := servertest.Start(t, servertest.Options{
			Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return slowMachine{kv.New()} },
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, servers.Client().Barrier(ctx))
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() {
			_, err := servers.Client().Propose(ctx, kv.Put([]byte("key"), nil))
			assert.NoError(t, err)
		})
		time.Sleep(time.Second) // The command is running by then.
		c := Cluster{Config: config.Default(), Dialer: remote.Dialer{Dial: servers.Network().DialAddress}}
		c.Config.Members = []config.Member{{ID: 1, Address: memnet.Address(1)}}
		requireOneAttempt := func(ctx context.Context, waitMax time.Duration) {
			began := time.Now()
			_, _, err := c.AskLeader(ctx, raft.DefaultGroup, waitMax, time.Time{})
			require.ErrorContains(t, err, "did not confirm it")
			require.Equal(t, c.Config.Timing.ElectionTimeoutMax+StatusTimeout, time.Since(began))
		}
		requireOneAttempt(t.Context(), time.Second)
		requireOneAttempt(ctx, 0)
		at, _, err := c.AskLeader(ctx, raft.DefaultGroup, time.Second, time.Time{})
		require.NoError(t, err)
		require.Len(t, at.Members.Membership.Voters, 1)
	})
}

// hangingMachine blocks in one of its methods until released is closed.
type hangingMachine struct {
	statemachine.StateMachine
	method   string
	released chan struct{}
}

func (m hangingMachine) enter(method string) {
	if method == m.method {
		<-m.released
	}
}

func (m hangingMachine) Apply(entry statemachine.Entry) []byte {
	m.enter("Apply")
	return m.StateMachine.Apply(entry)
}

func (m hangingMachine) Query(query []byte) ([]byte, error) {
	m.enter("Query")
	return m.StateMachine.Query(query)
}

func TestMembersAreListedWhileStateMachinesHang(t *testing.T) {
	for _, size := range []int{1, 3} {
		for _, method := range []string{"Apply", "Query"} {
			bubble.Test(t, func(t *testing.T) {
				released := make(chan struct{})
				servers := servertest.Start(t, servertest.Options{
					Servers: size, Machine: func(raft.ServerID) statemachine.StateMachine { return hangingMachine{kv.New(), method, released} },
				})
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				require.NoError(t, servers.Client().Barrier(ctx))
				var caller sync.WaitGroup
				defer caller.Wait()
				defer close(released)
				caller.Go(func() {
					_, err := servers.Client().Propose(ctx, kv.Put([]byte("key"), nil))
					assert.NoError(t, err)
					_, err = servers.Client().Query(ctx, kv.Get([]byte("key")))
					assert.NoError(t, err)
				})
				time.Sleep(10 * time.Millisecond) // The call is running by then, but does not count as hung yet.
				c := Cluster{Config: config.Default(), Dialer: remote.Dialer{Dial: servers.Network().DialAddress}}
				for _, id := range servers.IDs() {
					c.Config.Members = append(c.Config.Members, config.Member{ID: id, Address: memnet.Address(id)})
				}
				began := time.Now()
				at, _, err := c.ListMembers(ctx, raft.DefaultGroup, 2*time.Second)
				require.NoError(t, err, method)
				require.Len(t, at.Members.Membership.Voters, size)
				require.LessOrEqual(t, time.Since(began), 3*time.Second, "%d servers, %s: the time is virtual", size, method)
			})
		}
	}
}
