package server_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// paced is a ledger that takes its time for each command, and hangs at "hang" until it is let go.
type paced struct {
	ledger
	each  atomic.Int64
	hangs chan struct{} // nil: it does not
}

func (p *paced) Apply(e statemachine.Entry) []byte {
	if string(e.Command) == "hang" && p.hangs != nil {
		<-p.hangs
	}
	if d := time.Duration(p.each.Load()); d > 0 {
		time.Sleep(d)
	}
	return p.ledger.Apply(e)
}

// replaying is three servers, of which restart has much to execute: each command a millisecond.
type replaying struct {
	*cluster
	slow map[raft.ServerID]time.Duration
}

func newReplaying(t *testing.T, commands int) *replaying {
	r := &replaying{slow: make(map[raft.ServerID]time.Duration)}
	r.cluster = newCluster(t, 3, func(c *cluster) {
		c.machine = func(m *member) statemachine.StateMachine {
			p := new(paced)
			p.each.Store(int64(r.slow[m.id]))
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
	time.Sleep(2 * electionTimeoutMax) // a virtual cluster takes no time for them, and what is new nobody needs to have executed
	return r
}

// restart ends a server and starts it again, and waits until it has the log.
func (r *replaying) restart(m, leader *member, each time.Duration) {
	r.slow[m.id] = each
	m.stop()
	m.start()
	time.Sleep(withoutAnElection) // what the leader knows of the last run of it is over then
	for {
		for _, p := range leader.status().Progress {
			if p.ID == m.id && p.State == raft.ProgressStream && p.Match+1 == leader.status().Next && p.Silent < time.Second {
				return
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// hurry has every server execute the rest at once, so that it can be closed.
func (r *replaying) hurry() {
	for _, m := range r.members {
		m.machine.(*paced).each.Store(0)
	}
	r.agree()
}

// write says how long the next write takes, wherever it has to go.
func (r *replaying) write() time.Duration {
	began := time.Now()
	r.propose("y")
	return time.Since(began)
}

func TestCloseHandsOverToAServerThatHasExecutedItsLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newReplaying(t, 5000)
		leader := r.leader()
		for k, m := range r.others(leader) {
			if k == 0 {
				r.restart(m, leader, time.Millisecond)
			}
		}
		ready := r.others(leader)[1]
		leader.stop()
		require.Less(t, r.write(), withoutAnElection)
		require.Same(t, ready, r.leader())
	})
}

// Every successor still executes its log: the leader serves on until one is ready.
func TestLeaderThatIsToCloseServesOnUntilASuccessorIsReady(t *testing.T) {
	for name, c := range map[string]struct {
		commands int
		closes   time.Duration // at least, and not much longer
		paused   time.Duration // writes, at most
	}{
		"within its time":             {3000, 2 * time.Second, withoutAnElection},
		"longer than it may take":     {20000, 6 * time.Second, 20 * time.Second},
		"nobody has to be waited for": {0, 0, withoutAnElection},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				r := newReplaying(t, c.commands)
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
					require.Less(t, time.Since(before), withoutAnElection)
					served++
					time.Sleep(10 * time.Millisecond)
				}
				<-closed
				require.Less(t, time.Since(began), c.closes+2*time.Second)
				require.Equal(t, c.closes > 0, served > 0)
				require.Less(t, r.write(), c.paused)
				r.hurry()
			})
		})
	}
}

func TestTransferToAServerThatStillExecutesItsLogIsRefused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newReplaying(t, 5000)
		leader := r.leader()
		to := r.others(leader)[0]
		r.restart(to, leader, time.Millisecond)
		began := time.Now()
		err := leader.server.TransferLeadership(t.Context(), group, to.id)
		require.ErrorIs(t, err, server.ErrTransferFailed)
		require.ErrorContains(t, err, "still executing")
		require.Less(t, time.Since(began), time.Second)
		require.Less(t, r.write(), withoutAnElection)
		require.Same(t, leader, r.leader())
		require.NoError(t, leader.server.TransferLeadership(t.Context(), group, 0), "the other one is ready")
		require.Same(t, r.others(leader)[1], r.leader())
		r.hurry()
		require.NoError(t, r.leader().server.TransferLeadership(t.Context(), group, to.id))
		require.Same(t, to, r.leader())
	})
}

// hanging is three servers; the machines of some of them hang at a command, which is proposed.
func hanging(
	t *testing.T, answers chan error, who func(m, leader *member) bool,
) (c *cluster, leader *member, events *server.Subscription, letGo func()) {
	c = newCluster(t, 3, func(c *cluster) {
		c.machine = func(*member) statemachine.StateMachine { return new(paced) }
	}).start()
	c.propose("before")
	leader = c.leader()
	gate := make(chan struct{})
	for _, m := range c.members {
		if who(m, leader) {
			m.machine.(*paced).hangs = gate
		}
	}
	events = leader.server.Events(10_000)
	for _, command := range []string{"hang", "behind it"} {
		leader.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte(command)},
			completion(func(_ []byte, err error) { answers <- err }))
	}
	return c, leader, events, func() { close(gate) }
}

// told returns what was said of a machine that hangs.
func told(events *server.Subscription) (slow []server.Event) {
	for len(events.Events()) > 0 {
		if e := <-events.Events(); e.Kind == server.EventSlowApply && e.Err != nil {
			slow = append(slow, e)
		}
	}
	return slow
}

func TestLeaderWhoseStateMachineHangsHandsOverAndSaysSo(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		answers := make(chan error, 10)
		c, old, events, letGo := hanging(t, answers, func(m, leader *member) bool { return m == leader })
		began, term := time.Now(), old.status().Term
		time.Sleep(10 * time.Millisecond)
		old.server.SubmitQuery(group, nil, completion(func(_ []byte, err error) { answers <- err }), server.Consistency{})
		time.Sleep(time.Second)
		next := c.leader()
		require.NotSame(t, old, next)
		require.Equal(t, term+1, next.status().Term, "it was handed over")
		require.Equal(t, "4", c.propose("after"))
		require.Less(t, time.Since(began), 3*electionTimeoutMax)
		require.Len(t, answers, 3, "nobody waits for a state machine that hangs while another server answers")
		require.ErrorIs(t, <-answers, server.ErrUnknown)
		require.ErrorIs(t, <-answers, server.ErrUnknown)
		require.ErrorIs(t, <-answers, server.ErrBehind)
		require.Len(t, old.server.Status().Troubles, 1)
		require.Error(t, old.server.Barrier(t.Context(), group))
		slow := told(events)
		require.NotEmpty(t, slow)
		require.ErrorContains(t, slow[0].Err, "leadership is being transferred")
		require.EqualValues(t, old.status().Applied+1, slow[0].Index)

		time.Sleep(10 * time.Second)
		st := old.status()
		require.GreaterOrEqual(t, st.ApplyHung, 10*time.Second)
		require.Equal(t, slow[0].Index, st.ApplyNext)
		require.Zero(t, next.status().ApplyHung)
		letGo()
		c.agree()
		require.Zero(t, old.status().ApplyHung)
		require.Empty(t, old.server.Status().Troubles)
		require.Empty(t, answers, "each of them once")
		require.NoError(t, old.server.Barrier(t.Context(), group))
	})
}

func TestLeaderStaysWhereAnEntryHangsEverywhere(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		answers := make(chan error, 10)
		c, old, events, letGo := hanging(t, answers, func(*member, *member) bool { return true })
		term := old.status().Term
		time.Sleep(time.Minute)
		require.Equal(t, raft.RoleLeader, old.status().Role)
		require.Equal(t, term, old.status().Term)
		slow := told(events)
		require.Greater(t, len(slow), 3)
		require.Less(t, len(slow), 12)
		for _, e := range slow {
			require.True(t, strings.Contains(e.Err.Error(), "stays leader"), e.Err)
		}
		require.Empty(t, answers)
		letGo()
		require.Equal(t, "4", c.propose("after"))
		for range 2 {
			if err := <-answers; err != nil { // another server may have been let go a moment before
				require.ErrorIs(t, err, server.ErrUnknown)
			}
		}
		c.agree()
	})
}
