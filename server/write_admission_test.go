package server_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// admittingLedger rejects commands that begin with "bad", and all commands while strict is set.
type admittingLedger struct {
	ledger
	strict atomic.Bool
	stuck  chan struct{} // the admission of the command "stuck" blocks on this channel
	terms  sync.Map      // the term of each executed command
}

func (l *admittingLedger) Apply(e statemachine.Entry) []byte {
	l.terms.Store(string(e.Command), raft.Term(e.Term))
	return l.ledger.Apply(e)
}

func (l *admittingLedger) Admit(command []byte) error {
	switch text := string(command); {
	case text == "stuck":
		<-l.stuck
	case text == "panic":
		panic("the check was told to")
	case strings.HasPrefix(text, "bad") || l.strict.Load():
		return fmt.Errorf("not now: %w", server.ErrUnknown)
	}
	return nil
}

func withAdmission(c *cluster) {
	c.machine = func(*member) statemachine.StateMachine { return &admittingLedger{stuck: make(chan struct{})} }
}

func TestRejectedCommandIsNotAppliedAndStopsNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withAdmission).start()
		c.leader()
		cl := c.newClient()
		for command, reason := range map[string]string{"bad": "not now", "panic": "the check was told to"} {
			_, err := cl.Propose(t.Context(), []byte(command))
			require.ErrorIs(t, err, server.ErrRejected)
			require.NotErrorIs(t, err, server.ErrUnknown)
			require.ErrorContains(t, err, reason)
		}
		_, err := cl.Propose(t.Context(), []byte("good"))
		require.NoError(t, err)
		require.Equal(t, []string{"good"}, c.agreedCommands())
		leader := c.leader().server
		before := leader.Status().Latency.Queue.Count
		c.propose("timed")
		require.Equal(t, before+1, leader.Status().Latency.Queue.Count, "an admitted command has a queue latency")
	})
}

func TestRetryOfAnExecutedCommandIsNotRejected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withAdmission).start()
		m := c.leader()
		session, err := m.server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		p := server.Proposal{Group: group, Session: session, Sequence: 1, Floor: 1, Command: []byte("once")}
		first, err := m.server.ProposeIn(t.Context(), p)
		require.NoError(t, err)
		m.machine.(*admittingLedger).strict.Store(true)
		again, err := m.server.ProposeIn(t.Context(), p)
		require.NoError(t, err)
		require.Equal(t, first, again)
		p.Sequence = 2
		_, err = m.server.ProposeIn(t.Context(), p)
		require.ErrorIs(t, err, server.ErrRejected)
	})
}

func TestLeaderWithABlockedAdmissionTransfersLeadership(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withAdmission).start()
		c.propose("first")
		m := c.leader()
		defer close(m.machine.(*admittingLedger).stuck)
		_, err := m.server.Propose(t.Context(), group, []byte("stuck"))
		require.True(t, errors.Is(err, server.ErrNotLeader) || errors.Is(err, server.ErrNoLeader), "%v", err)
		require.NotSame(t, m, c.leader())
		c.propose("second")
	})
}

// The oracle: a rejected or refused command is never in the ledger, an acknowledged one always is, and each leader's
// commands keep the order in which they were submitted. A command that is bound to a term is executed in no other.
func TestAdmissionKeepsOrderAndOutcomesAcrossLeaderChanges(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		seed := testcluster.Seed(t)
		random := rand.New(rand.NewPCG(seed, 0))
		c := newCluster(t, 3, withAdmission).start()
		var commands []string
		var outcomes []resultChannel
		bound := map[string]raft.Term{}
		for range 20 {
			m := c.leader()
			term := m.status().Term
			for range random.IntN(100) {
				command := fmt.Sprintf("%s%05d", [...]string{"bad", "yes", "yes"}[random.IntN(3)], len(commands))
				commands, outcomes = append(commands, command), append(outcomes, make(resultChannel, 1))
				bound[command] = [...]raft.Term{0, 0, term, term, term - 1, term + 1}[random.IntN(6)]
				p := server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte(command), Term: bound[command]}
				m.server.Submit(p, outcomes[len(outcomes)-1])
				if random.IntN(60) == 0 {
					m.server.SubmitStepDown(group, make(resultChannel, 1))
				}
			}
			time.Sleep(time.Second)
		}
		executed := c.agreedCommands()
		require.NotEmpty(t, executed)
		require.IsIncreasing(t, executed)
		machine, inTerm := c.leader().machine.(*admittingLedger), 0
		for command, term := range bound {
			if got, ok := machine.terms.Load(command); ok && term != 0 {
				require.Equal(t, term, got, command)
				inTerm++
			}
		}
		require.Positive(t, inTerm)
		for i, command := range commands {
			switch err := (<-outcomes[i]).err; {
			case err == nil:
				require.Contains(t, executed, command)
				require.NotContains(t, command, "bad")
			case !errors.Is(err, server.ErrUnknown) || strings.HasPrefix(command, "bad"):
				require.NotContains(t, executed, command)
			}
		}
		for _, m := range c.members {
			require.Zero(t, m.status().Uncommitted.Bytes, "server %d still counts proposals", m.id)
		}
	})
}
