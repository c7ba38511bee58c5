package server_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// electionTimeoutMax is the default ElectionTimeoutMax, which these tests use.
const electionTimeoutMax = 600 * time.Millisecond

// isolate cuts the connections between a member and all others.
func (c *cluster) isolate(m *member) {
	var rest []raft.ServerID
	for _, o := range c.others(m) {
		rest = append(rest, o.id)
	}
	c.net.Partition([]raft.ServerID{m.id}, rest)
}

// query runs a query on this member.
func (m *member) query(c server.Consistency) (string, error) {
	got, err := m.server.Query(m.cluster.t.Context(), group, nil, c)
	return string(got), err
}

// requireReadRefused checks that err is one of the errors that send a read to another server.
func requireReadRefused(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, server.ErrNotLeader) && !errors.Is(err, server.ErrNoLeader) && !errors.Is(err, server.ErrBehind) {
		t.Fatalf("a read that cannot be served here: %v", err)
	}
}

func TestReadOnAnyServerSeesAllAcknowledgedWrites(t *testing.T) {
	for _, level := range []raft.Level{server.Linearizable, server.Lease} {
		t.Run(level.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3).start()
				leader := c.leader()
				require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMax: 10 * time.Millisecond, Reorder: 0.3}))
				for k := range 30 {
					_, err := leader.server.Propose(t.Context(), group, fmt.Append(nil, "c", k))
					require.NoError(t, err)
					m := c.members[k%3]
					got, err := m.query(server.Consistency{Level: level})
					require.NoError(t, err)
					require.Contains(t, got, fmt.Sprint("c", k), "server %d", m.id)
					require.NoError(t, m.server.Barrier(t.Context(), group))
					require.Len(t, ledgerOf(m.machine).commands(), k+1, "the machine itself, after a barrier")
				}
				for _, m := range c.members {
					require.Zero(t, m.status().Reads.Leased, "no bound on the clocks is stated")
				}
			})
		})
	}
}

func TestReadWaitsForTheNextLeaderAndIsRefusedIfThereIsNone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("a")
		c.awaitSameState()
		leader := c.leader()
		asked := c.others(leader)
		var wg sync.WaitGroup
		leader.crash(1)
		for _, m := range asked {
			wg.Go(func() {
				got, err := m.query(server.Consistency{})
				if err != nil || got != ledgerOf(m.machine).dump() {
					t.Errorf("server %d, while another leader is elected: %q, %v", m.id, got, err)
				}
			})
		}
		wg.Wait()
		asked[1].stop()
		began := time.Now()
		_, err := asked[0].query(server.Consistency{})
		requireReadRefused(t, err)
		require.LessOrEqual(t, time.Since(began), 3*electionTimeoutMax, "a read does not wait for ever")
		got, err := asked[0].query(server.Consistency{Level: server.Stale})
		require.NoError(t, err)
		require.Contains(t, got, "a")
	})
}

func TestBoundedReadWithinMaxAgeNeedsNoLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("a")
		far := c.others(c.leader())[0]
		of := func(age time.Duration) server.Consistency {
			return server.Consistency{Level: server.Bounded, MaxAge: age}
		}

		began := time.Now()
		_, err := far.query(of(time.Hour))
		require.NoError(t, err)
		require.EqualValues(t, 1, far.status().Reads.Confirmed, "a server that has confirmed nothing asks, whatever the age")
		confirmed := time.Now() // the read index was requested between began and now
		c.isolate(far)
		time.Sleep(10 * time.Second)
		c.propose("b")
		got, err := far.query(of(time.Since(began)))
		require.NoError(t, err)
		require.NotContains(t, got, "b")
		require.EqualValues(t, 1, far.status().Reads.Confirmed)

		_, err = far.query(of(time.Since(confirmed) - 1))
		requireReadRefused(t, err)
		c.net.Heal()
		c.awaitSameState()
		got, err = far.query(of(1))
		require.NoError(t, err)
		require.Contains(t, got, "b")
		st := far.status().Reads
		require.EqualValues(t, 4, st.Bounded)
		require.EqualValues(t, 3, st.Confirmed)
	})
}

// However many reads there are, the follower asks the leader only about once per MaxAge.
func TestBoundedReadsShareOneConfirmation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		m := c.others(c.leader())[0]
		for range 1000 {
			_, err := m.query(server.Consistency{Level: server.Bounded, MaxAge: time.Second})
			require.NoError(t, err)
			time.Sleep(10 * time.Millisecond)
		}
		require.LessOrEqual(t, m.status().Reads.Confirmed, uint64(11))
	})
}

func TestReadWaitsForMinIndexWithoutDelayingOtherReads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("a")
		c.awaitSameState()
		far := c.others(c.leader())[0]
		next := far.status().Applied + 1
		of := func(i raft.Index) server.Consistency { return server.Consistency{Level: server.Bounded, MinIndex: i} }

		c.isolate(far)
		got, err := far.query(of(next - 1))
		require.NoError(t, err)
		require.Contains(t, got, "a")
		began := time.Now()
		_, err = far.query(of(next))
		require.ErrorIs(t, err, server.ErrBehind)
		require.Equal(t, 2*electionTimeoutMax, time.Since(began))
		require.EqualValues(t, 1, far.status().Reads.Behind)

		var wg sync.WaitGroup
		wg.Go(func() {
			if got, err := far.query(of(next)); err != nil {
				t.Errorf("what is to come comes in time: %q, %v", got, err)
			}
		})
		time.Sleep(time.Millisecond) // the first query is now waiting
		_, err = far.query(of(next - 1))
		require.NoError(t, err)
		require.Equal(t, began.Add(2*electionTimeoutMax+time.Millisecond), time.Now(), "another one does not wait with it")
		c.net.Heal()
		c.propose("b")
		wg.Wait()
	})
}

func TestLeaseAvoidsHeartbeatRoundsAndEndsBeforeTheNextElection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) { o.Group.ClockDriftPPM = 1000 }
		}).start()
		c.propose("a")
		old := c.leader()
		time.Sleep(time.Second) // the lease is established by heartbeats
		before := old.status().Reads
		for range 100 {
			got, err := old.query(server.Consistency{Level: server.Lease})
			require.NoError(t, err)
			require.Contains(t, got, "a")
		}
		after := old.status().Reads
		require.EqualValues(t, 100, after.Leased-before.Leased)
		require.Equal(t, before.Confirmed, after.Confirmed, "no heartbeat round was needed")
		_, err := old.query(server.Consistency{Level: server.Bounded, MaxAge: 1})
		require.NoError(t, err)
		require.Equal(t, before.Confirmed, old.status().Reads.Confirmed, "a lease is worth a round for bounded reads, too")

		// The isolated leader serves reads from its lease, but must stop before another server can be elected.
		c.isolate(old)
		answered, refused := 0, 0
		var wg sync.WaitGroup
		wg.Go(func() {
			for range 300 {
				ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
				got, err := old.server.Query(ctx, group, nil, server.Consistency{Level: server.Lease})
				cancel()
				if err != nil {
					refused++
				} else {
					answered++
					if len(ledgerOf(c.others(old)[0].machine).commands()) > 1 {
						t.Errorf("answered by a lease when another server had led: %q", got)
					}
				}
				time.Sleep(10 * time.Millisecond)
			}
		})
		c.propose("b")
		wg.Wait()
		require.Positive(t, answered)
		require.Positive(t, refused)
	})
}

// indexRecorder is an IndexCompletion that records the index of each outcome.
type indexRecorder struct {
	completion
	at chan raft.Index
}

func (i indexRecorder) CompleteAt(index raft.Index, result []byte, err error) {
	i.at <- index
	i.Complete(result, err)
}

func TestIndexCompletionReceivesTheLogIndex(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		done := indexRecorder{at: make(chan raft.Index, 1), completion: func(_ []byte, err error) { require.NoError(t, err) }}
		session, err := leader.server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		p := server.Proposal{Group: group, Kind: raft.KindCommand, Session: session, Sequence: 1, Floor: 1, Command: []byte("a")}
		leader.server.Submit(p, done)
		first := <-done.at
		require.Contains(t, ledgerOf(leader.machine).dump(), fmt.Sprintf("%d a", first))
		leader.server.Submit(p, done)
		again := <-done.at
		require.Equal(t, first, again, "a retry reports the entry that was executed")
		require.Len(t, ledgerOf(leader.machine).commands(), 1)
		for _, m := range c.others(leader) {
			m.server.SubmitQuery(group, nil, done, server.Consistency{Level: server.Bounded, MinIndex: again})
			require.GreaterOrEqual(t, <-done.at, again)
			m.server.SubmitLocal(group, nil, done)
			require.GreaterOrEqual(t, <-done.at, again)
		}
	})
}

func TestInvalidConsistencyIsRefused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newCluster(t, 1).start().leader().server
		for _, bad := range [][]server.Consistency{{{Level: 9}}, {{Level: server.Bounded}}, {{}, {}}, {{MaxAge: 1}}} {
			_, err := s.Query(t.Context(), group, nil, bad...)
			require.ErrorIs(t, err, server.ErrMalformed)
			require.ErrorIs(t, s.Barrier(t.Context(), group, bad...), server.ErrMalformed)
			answers := make(chan error, 1)
			s.SubmitQuery(group, nil, completion(func(_ []byte, err error) { answers <- err }), bad...)
			require.ErrorIs(t, <-answers, server.ErrMalformed)
		}
		_, err := s.Query(t.Context(), group, nil, server.Consistency{Level: server.Stale})
		require.NoError(t, err)
		require.NoError(t, s.Barrier(t.Context(), group, server.Consistency{Level: server.Stale}))
		st, _ := s.GroupStatus(group)
		require.EqualValues(t, 2, st.Reads.Stale)
	})
}

func TestReadDuringAHeartbeatRoundWaitsForTheNextRound(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("first")
		leader := c.leader()
		require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: time.Millisecond, DelayMax: time.Millisecond}))
		before, began := leader.status().Reads.Confirmed, time.Now()
		answers := make(resultChannel, 10)
		for range cap(answers) {
			leader.server.SubmitQuery(group, nil, answers)
			synctest.Wait()
		}
		_, err := leader.query(server.Consistency{Level: server.Bounded, MinIndex: 1})
		require.NoError(t, err)
		require.Zero(t, time.Since(began), "a read that needs no round does not wait for one")
		for range cap(answers) {
			require.NoError(t, (<-answers).err)
		}
		require.Equal(t, 4*time.Millisecond, time.Since(began), "two round trips of virtual time")
		require.Equal(t, before+2, leader.status().Reads.Confirmed, "nine reads share one turn")
	})
}

// newSharedReadCluster returns a cluster whose queries run on their callers' goroutines, and whose messages take 5 ms.
func newSharedReadCluster(t *testing.T) (*cluster, *member) {
	c := newCluster(t, 3, func(c *cluster) {
		c.machine = func(*member) statemachine.StateMachine { return new(concurrentLedger) }
	}).start()
	require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: 5 * time.Millisecond, DelayMax: 5 * time.Millisecond}))
	c.propose("a")
	return c, c.leader()
}

// beginQuery starts a query, and returns once the query is blocked.
func (m *member) beginQuery(ctx context.Context) <-chan error {
	ended := make(chan error, 1)
	go func() {
		_, err := m.server.Query(ctx, group, nil)
		ended <- err
	}()
	synctest.Wait()
	return ended
}

func TestQueryNeverJoinsAnEarlierConfirmation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, leader := newSharedReadCluster(t)
		early := leader.beginQuery(t.Context())
		time.Sleep(7 * time.Millisecond) // the heartbeat responses are now in flight
		for _, follower := range c.others(leader) {
			c.net.Cut(leader.id, follower.id)
		}
		late, later := leader.beginQuery(t.Context()), leader.beginQuery(t.Context())
		require.NoError(t, <-early)
		requireReadRefused(t, <-late)
		requireReadRefused(t, <-later)
	})
}

func TestCancellingOneQueryDoesNotAffectTheOthers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, leader := newSharedReadCluster(t)
		before, _ := leader.server.GroupStatus(group)
		ctx, cancel := context.WithCancel(t.Context())
		first, cancelled, last := leader.beginQuery(t.Context()), leader.beginQuery(ctx), leader.beginQuery(context.Background())
		cancel()
		err := <-cancelled
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorIs(t, err, server.ErrNotSent)
		require.NoError(t, <-first)
		require.NoError(t, <-last)
		after, _ := leader.server.GroupStatus(group)
		require.Equal(t, before.Reads.Linearizable+3, after.Reads.Linearizable)
	})
}
