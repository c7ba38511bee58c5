package server_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// delayedLedger is a ledger that sleeps for each command. It blocks at the command "hang" until it is released.
type delayedLedger struct {
	ledger
	delay   atomic.Int64
	release chan struct{} // nil if the machine never blocks
}

func (p *delayedLedger) Apply(e statemachine.Entry) []byte {
	if string(e.Command) == "hang" && p.release != nil {
		<-p.release
	}
	if d := time.Duration(p.delay.Load()); d > 0 {
		time.Sleep(d)
	}
	return p.ledger.Apply(e)
}

// replayCluster has three servers and a long log, so that a restarted server needs time to replay it.
type replayCluster struct {
	*cluster
	delays map[raft.ServerID]time.Duration
}

func newReplayCluster(t *testing.T, commands int) *replayCluster {
	r := &replayCluster{delays: make(map[raft.ServerID]time.Duration)}
	r.cluster = newCluster(t, 3, func(c *cluster) {
		c.machine = func(m *member) statemachine.StateMachine {
			p := new(delayedLedger)
			p.delay.Store(int64(r.delays[m.id]))
			return p
		}
	}).start()
	leader := r.leader()
	answers := make(chan error, commands)
	for range commands {
		leader.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("x")},
			completion(func(_ []byte, err error) { answers <- err }))
	}
	for range commands {
		require.NoError(t, <-answers)
	}
	// the commands took no virtual time, and only older entries count towards readiness
	time.Sleep(2 * electionTimeoutMax)
	return r
}

// restart restarts a server with the given delay per command, and waits until it has the whole log.
func (r *replayCluster) restart(m, leader *member, each time.Duration) {
	r.delays[m.id] = each
	m.stop()
	m.start()
	time.Sleep(lessThanAnElection) // lets the leader's view of the previous process run expire
	for {
		for _, p := range leader.status().Progress {
			if p.ID == m.id && p.State == raft.ProgressStream && p.Match+1 == leader.status().Next && p.Silent < time.Second {
				return
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// finishReplay removes all delays and waits for the replays, so that the servers can close.
func (r *replayCluster) finishReplay() {
	for _, m := range r.members {
		m.machine.(*delayedLedger).delay.Store(0)
	}
	r.awaitSameState()
}

// timeWrite returns how long one command takes, including the search for the leader.
func (r *replayCluster) timeWrite() time.Duration {
	began := time.Now()
	r.propose("y")
	return time.Since(began)
}

func TestCloseTransfersToAServerThatHasReplayedItsLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newReplayCluster(t, 5000)
		leader := r.leader()
		for k, m := range r.others(leader) {
			if k == 0 {
				r.restart(m, leader, time.Millisecond)
			}
		}
		ready := r.others(leader)[1]
		leader.stop()
		require.Less(t, r.timeWrite(), lessThanAnElection)
		require.Same(t, ready, r.leader())
	})
}

// While every successor is still replaying its log, the closing leader keeps serving.
func TestClosingLeaderServesUntilASuccessorIsReady(t *testing.T) {
	slowtest.Mark(t)
	for name, c := range map[string]struct {
		commands int
		closes   time.Duration // the minimum duration of Close, which must not take much longer
		paused   time.Duration // the maximum interruption of writes
	}{
		"within its time":         {3000, 2 * time.Second, lessThanAnElection},
		"longer than it may take": {20000, 6 * time.Second, 20 * time.Second},
		"no wait is needed":       {0, 0, lessThanAnElection},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				r := newReplayCluster(t, c.commands)
				leader := r.leader()
				for _, m := range r.others(leader) {
					r.restart(m, leader, time.Millisecond)
				}
				s := leader.server
				began, closed := time.Now(), make(chan struct{})
				go func() {
					leader.stop()
					close(closed)
				}()
				served := 0
				for time.Since(began) < c.closes {
					before := time.Now()
					_, err := s.Propose(t.Context(), group, []byte("meanwhile"))
					require.NoError(t, err)
					require.Less(t, time.Since(before), lessThanAnElection)
					served++
					time.Sleep(10 * time.Millisecond)
				}
				<-closed
				require.Less(t, time.Since(began), c.closes+2*time.Second)
				require.Equal(t, c.closes > 0, served > 0)
				require.Less(t, r.timeWrite(), c.paused)
				r.finishReplay()
			})
		})
	}
}

func TestTransferToAReplayingServerIsRefused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newReplayCluster(t, 5000)
		leader := r.leader()
		to := r.others(leader)[0]
		r.restart(to, leader, time.Millisecond)
		began := time.Now()
		err := leader.server.TransferLeadership(t.Context(), group, to.id)
		require.ErrorIs(t, err, server.ErrTransferFailed)
		require.ErrorContains(t, err, "still executing its log or is quarantined")
		require.Less(t, time.Since(began), time.Second)
		require.Less(t, r.timeWrite(), lessThanAnElection)
		require.Same(t, leader, r.leader())
		require.NoError(t, leader.server.TransferLeadership(t.Context(), group, 0), "the other one is ready")
		require.Same(t, r.others(leader)[1], r.leader())
		r.finishReplay()
		require.NoError(t, r.leader().server.TransferLeadership(t.Context(), group, to.id))
		require.Same(t, to, r.leader())
	})
}

// startHungCluster starts three servers, and proposes a command on which the selected servers' machines block.
func startHungCluster(
	t *testing.T, answers chan error, hangs func(m, leader *member) bool,
) (c *cluster, leader *member, events *server.Subscription, release func()) {
	c = newCluster(t, 3, func(c *cluster) {
		c.machine = func(*member) statemachine.StateMachine { return new(delayedLedger) }
	}).start()
	c.propose("before")
	leader = c.leader()
	gate := make(chan struct{})
	for _, m := range c.members {
		if hangs(m, leader) {
			m.machine.(*delayedLedger).release = gate
		}
	}
	events = leader.server.Events(10_000)
	for _, command := range []string{"hang", "behind it"} {
		leader.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte(command)},
			completion(func(_ []byte, err error) { answers <- err }))
	}
	return c, leader, events, func() { close(gate) }
}

// hangEvents returns the queued events that report a hung state machine.
func hangEvents(events *server.Subscription) (slow []server.Event) {
	for len(events.Events()) > 0 {
		if e := <-events.Events(); e.Kind == server.EventSlowApply && e.Err != nil {
			slow = append(slow, e)
		}
	}
	return slow
}

func TestLeaderWithAHungMachineTransfersLeadershipAndReportsIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		answers := make(chan error, 10)
		c, old, events, release := startHungCluster(t, answers, func(m, leader *member) bool { return m == leader })
		began, term := time.Now(), old.status().Term
		time.Sleep(10 * time.Millisecond)
		old.server.SubmitQuery(group, nil, completion(func(_ []byte, err error) { answers <- err }), server.Consistency{})
		time.Sleep(time.Second)
		next := c.leader()
		require.NotSame(t, old, next)
		require.Equal(t, term+1, next.status().Term, "it was handed over")
		require.Equal(t, "4", c.propose("after"))
		require.Less(t, time.Since(began), 3*electionTimeoutMax)
		require.Len(t, answers, 3, "no call may wait for the hung machine")
		require.ErrorIs(t, <-answers, server.ErrUnknown)
		require.ErrorIs(t, <-answers, server.ErrUnknown)
		require.ErrorIs(t, <-answers, server.ErrBehind)
		require.Len(t, old.server.Status().Troubles, 1)
		require.Error(t, old.server.Barrier(t.Context(), group))
		slow := hangEvents(events)
		require.NotEmpty(t, slow)
		require.ErrorContains(t, slow[0].Err, "leadership is being transferred")
		require.EqualValues(t, old.status().Applied+1, slow[0].Index)

		time.Sleep(10 * time.Second)
		st := old.status()
		require.GreaterOrEqual(t, st.ApplyHung, 10*time.Second)
		require.Equal(t, slow[0].Index, st.ApplyNext)
		require.Zero(t, next.status().ApplyHung)
		release()
		c.awaitSameState()
		require.Zero(t, old.status().ApplyHung)
		require.Empty(t, old.server.Status().Troubles)
		require.Empty(t, answers, "each of them once")
		require.NoError(t, old.server.Barrier(t.Context(), group))
	})
}

func TestLeaderStaysIfAnEntryHangsOnAllServers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		answers := make(chan error, 10)
		c, old, events, release := startHungCluster(t, answers, func(*member, *member) bool { return true })
		term := old.status().Term
		time.Sleep(time.Minute)
		require.Equal(t, raft.RoleLeader, old.status().Role)
		require.Equal(t, term, old.status().Term)
		slow := hangEvents(events)
		require.Greater(t, len(slow), 3)
		require.Less(t, len(slow), 12)
		for _, e := range slow {
			require.True(t, strings.Contains(e.Err.Error(), "stays leader"), e.Err)
		}
		require.Empty(t, answers)
		release()
		require.Equal(t, "4", c.propose("after"))
		for range 2 {
			if err := <-answers; err != nil { // another server may have been released first and taken over
				require.ErrorIs(t, err, server.ErrUnknown)
			}
		}
		c.awaitSameState()
	})
}
