package server_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// clusterWithSlowFollower starts three servers. One follower needs delay for each command.
func clusterWithSlowFollower(t *testing.T, delay time.Duration, change func(*cluster)) (c *cluster, slow *member) {
	c = newCluster(t, 3, func(c *cluster) {
		c.machine = func(*member) statemachine.StateMachine { return new(delayedLedger) }
		change(c)
	}).start()
	c.propose("first")
	c.awaitSameState()
	slow = c.others(c.leader())[0]
	slow.machine.(*delayedLedger).delay.Store(int64(delay))
	return c, slow
}

var readLevels = []server.Consistency{
	{}, {Level: server.Stale}, {Level: server.Lease}, {Level: server.Bounded, MaxAge: time.Hour},
}

// refusalForClient sends one query as a client that accepts any server, and returns the server's error.
func (m *member) refusalForClient(c server.Consistency) error {
	conn, far := net.Pipe()
	go m.server.ServeConn(far)
	defer conn.Close()
	request := wire.ClientRequest{ID: 1, Method: wire.MethodQuery, Group: group, Consistency: c, Indexed: true, Any: true}
	if _, err := conn.Write(wire.AppendClientRequest(nil, &request)); err != nil {
		return err
	}
	for r := wire.NewClientReader(conn, 64<<20, true); ; {
		raw, err := r.Buffered()
		if raw != nil {
			response, err := wire.ParseClientResponse(raw)
			return cmp.Or(err, response.Err)
		}
		if err := cmp.Or(err, r.Fill()); err != nil {
			return err
		}
	}
}

// beginReads starts a read of each level in the server's process.
func (m *member) beginReads() chan error {
	answers := make(chan error, len(readLevels))
	for _, level := range readLevels {
		m.server.SubmitQuery(group, nil, completion(func(_ []byte, err error) { answers <- err }), level)
	}
	return answers
}

func TestFollowerThatIsFarBehindRefusesClientsAndKeepsItsOwnReads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		// The state machine makes progress all the time, so it never counts as hung.
		c, slow := clusterWithSlowFollower(t, electionTimeoutMax/10, func(*cluster) {})
		for range 200 {
			c.propose("x")
		}
		own, refusals := slow.beginReads(), make(chan error, len(readLevels))
		for _, level := range readLevels {
			go func() { refusals <- slow.refusalForClient(level) }()
		}
		time.Sleep(3 * electionTimeoutMax)
		require.Len(t, refusals, len(readLevels))
		began := time.Now()
		for _, level := range readLevels {
			require.ErrorIs(t, <-refusals, server.ErrBehind)
			err := slow.refusalForClient(level)
			require.ErrorIs(t, err, server.ErrBehind)
			require.ErrorContains(t, err, "state machine")
		}
		require.Zero(t, time.Since(began), "new reads of clients do not wait")

		brief, cancel := context.WithTimeout(t.Context(), electionTimeoutMax)
		defer cancel()
		err := slow.server.Barrier(brief, group)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, server.ErrBehind)
		require.NoError(t, slow.server.Barrier(t.Context(), group))
		require.Len(t, ledgerOf(slow.machine).commands(), 201)
		time.Sleep(electionTimeoutMax)
		for _, level := range readLevels {
			require.NoError(t, <-own)
			require.NoError(t, slow.refusalForClient(level))
		}
		require.Empty(t, own, "each read is answered once")
	})
}

// Each round gives all servers a burst of commands or a long one, and may stop one follower's state machine. The oracle:
// a read in that server's process fails if and only if its machine is stopped, and a success includes all commands.
func TestOwnReadFailsOnlyIfTheMachineIsStuck(t *testing.T) {
	slowtest.Mark(t)
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, 0))
				c, _ := clusterWithSlowFollower(t, 0, func(*cluster) {})
				for range 4 {
					checkOwnReads(t, c, random)
				}
				checkReadOfSlowLeader(t, c, random)
			})
		})
	}
}

func checkOwnReads(t *testing.T, c *cluster, random *rand.Rand) {
	leader := c.leader()
	reader, stuck := c.others(leader)[random.IntN(2)], random.IntN(3) == 0
	commands, delay := 200, 10*time.Millisecond
	if random.IntN(2) == 0 {
		commands, delay = 1, time.Second+time.Duration(random.Int64N(int64(20*time.Second)))
	}
	for _, m := range c.members {
		m.machine.(*delayedLedger).delay.Store(int64(delay))
	}
	machine, gate := reader.machine.(*delayedLedger), make(chan struct{})
	machine.delay.Store(int64(delay + time.Duration(random.Int64N(int64(delay*3/4)))))
	machine.release = gate
	if !stuck {
		close(gate)
	}
	want, results := len(machine.commands())+commands, make(resultChannel, commands)
	for range commands {
		leader.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("hang")}, results)
	}
	time.Sleep(electionTimeoutMax / 2)
	early := reader.beginReads()
	for range commands {
		require.NoError(t, (<-results).err)
	}
	err := reader.server.Barrier(t.Context(), group)
	t.Logf("server %d, stuck %t, %d commands of %v: %v", reader.id, stuck, commands, delay, err)
	if stuck {
		require.ErrorIs(t, err, server.ErrBehind)
		for range readLevels {
			require.ErrorIs(t, <-early, server.ErrBehind)
		}
		_, err = reader.server.QueryLocal(t.Context(), group, nil)
		require.ErrorIs(t, err, wire.ErrStalled)
		close(gate)
	} else {
		require.NoError(t, err)
		require.Len(t, machine.commands(), want)
		for range readLevels {
			require.NoError(t, <-early)
		}
	}
	for len(machine.commands()) < want {
		time.Sleep(electionTimeoutMax)
	}
	c.awaitSameState()
	require.NoError(t, reader.server.Barrier(t.Context(), group))
	synctest.Wait() // a caller has its result before the replica releases the bytes
	require.Zero(t, reader.status().Unapplied.Bytes)
}

// checkReadOfSlowLeader lets the followers finish a long command first, so that the leader steps down while it works.
func checkReadOfSlowLeader(t *testing.T, c *cluster, random *rand.Rand) {
	old, delay := c.leader(), 6*time.Second+time.Duration(random.Int64N(int64(20*time.Second)))
	for _, m := range c.members {
		m.machine.(*delayedLedger).delay.Store(int64(delay))
	}
	old.machine.(*delayedLedger).delay.Store(int64(delay * 7 / 4))
	old.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("long")}, make(resultChannel, 1))
	time.Sleep(delay * 3 / 2)
	require.NotEqual(t, raft.RoleLeader, old.status().Role)
	_, err := old.server.QueryLocal(t.Context(), group, nil)
	time.Sleep(delay)
	require.NoError(t, err)
}

func TestRestartedServerIsNotStuckAtALongCommandOfItsLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newReplayCluster(t, 1)
		m := c.others(c.leader())[0]
		m.stop()
		c.delays[m.id] = 30 * time.Second
		m.start()
		time.Sleep(20 * time.Second)
		require.Positive(t, m.status().ApplyHung)
		err := m.server.Barrier(t.Context(), group)
		require.ErrorIs(t, err, server.ErrBehind)
		require.NotErrorIs(t, err, wire.ErrStalled, "a node must try again")
		time.Sleep(11 * time.Second)
		require.NoError(t, m.server.Barrier(t.Context(), group))
	})
}

func TestOwnReadOutlastsABusyLeaderButNotALostOne(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		c, reader := clusterWithSlowFollower(t, 0, func(*cluster) {})
		gate := make(chan struct{})
		defer close(gate)
		for _, m := range c.members {
			m.machine.(*delayedLedger).release = gate
		}
		c.leader().server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("hang")}, make(resultChannel, 1))
		time.Sleep(electionTimeoutMax)
		answer := make(resultChannel, 1)
		reader.server.SubmitLocal(group, nil, answer)
		time.Sleep(150 * electionTimeoutMax)
		require.Empty(t, answer, "the leader is no further ahead")

		c.isolate(reader)
		time.Sleep(140 * electionTimeoutMax)
		require.Empty(t, answer, "the state machine gets as long again as the leader has spent")
		time.Sleep(20 * electionTimeoutMax)
		require.Len(t, answer, 1)
		require.ErrorIs(t, (<-answer).err, wire.ErrStalled)
		require.ErrorIs(t, reader.server.Barrier(t.Context(), group), wire.ErrStalled)
	})
}

func TestFollowerThatIsBrieflyBehindServesReads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, slow := clusterWithSlowFollower(t, electionTimeoutMax/10, func(*cluster) {})
		for _, level := range readLevels {
			for range 8 {
				c.propose("x")
			}
			_, err := slow.server.Query(t.Context(), group, nil, level)
			require.NoError(t, err)
			time.Sleep(electionTimeoutMax)
		}
	})
}

func TestFollowerWithAFullApplyQueueNamesTheLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, slow := clusterWithSlowFollower(t, electionTimeoutMax/2, func(c *cluster) {
			c.options = func(o *server.Options) {
				o.CommandBytesMax, o.BlockBytesMax, o.UnappliedBytesMax = 1<<10, 4<<10, 8<<10
			}
		})
		for range 40 {
			c.propose(string(make([]byte, 1000)))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := slow.server.Propose(ctx, group, make([]byte, 1000))
		var hint *server.NotLeaderError
		require.ErrorAs(t, err, &hint)
		require.Equal(t, c.leader().id, hint.Leader)
		err = slow.server.Barrier(ctx, group)
		require.ErrorIs(t, err, server.ErrBehind)
		require.ErrorContains(t, err, "sizes.unapplied_bytes_max")
		slow.machine.(*delayedLedger).delay.Store(0)
		c.awaitSameState()
	})
}
