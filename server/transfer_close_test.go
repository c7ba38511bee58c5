package server_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// lessThanAnElection is half of the minimum election timeout. An operation that is faster cannot have waited for an
// election timeout.
const lessThanAnElection = 150 * time.Millisecond

// transferOutcome returns the error of the only EventTransferEnded that a closed server has emitted.
func transferOutcome(t *testing.T, events *server.Subscription) (err error) {
	reported := 0
	for e := range events.Events() {
		if e.Kind == server.EventTransferEnded {
			reported++
			err = e.Err
		}
	}
	require.Equal(t, 1, reported)
	return err
}

func TestCloseTransfersLeadershipFirst(t *testing.T) {
	for _, members := range []int{2, 3, 5} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, members).start()
				c.propose("before")
				old := c.leader()
				term := old.status().Term
				others := c.others(old)
				begun := time.Now()
				old.stop()
				require.Less(t, time.Since(begun), lessThanAnElection)
				leads := 0
				for _, m := range others {
					st := m.status()
					if st.Role == raft.RoleLeader {
						leads++
						require.Equal(t, term+1, st.Term)
					}
					// a server whose vote was not needed may not know the new term yet
					require.LessOrEqual(t, st.Term, term+1)
				}
				require.Equal(t, 1, leads, "when Close has returned another server leads")
				if members > 2 { // a two-server group has no majority after one has closed
					require.Equal(t, "2", c.propose("after"))
					require.Less(t, time.Since(begun), lessThanAnElection)
				}
			})
		})
	}
}

func TestCloseDoesNotWaitIfAllFollowersHaveCrashed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		for _, m := range c.others(leader) {
			m.crash(1)
		}
		time.Sleep(100 * time.Millisecond) // the transport reports the crashes before any timeout expires
		begun := time.Now()
		leader.stop()
		require.Zero(t, time.Since(begun))
	})
}

// The followers may stop at the same moment at which the leader starts to look for a successor.
func TestCloseAbortsTheTransferWhenTheFollowersStop(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		for _, m := range c.others(leader) {
			m.stop()
		}
		events := leader.server.Events(10_000)
		begun := time.Now()
		leader.stop()
		require.Less(t, time.Since(begun), lessThanAnElection, "the network tells that they are gone")
		require.ErrorIs(t, transferOutcome(t, events), server.ErrTransferFailed)
	})
}

// An isolated leader steps down by itself, and then has no successor to wait for.
func TestCloseAbortsTheTransferWhenLeadershipIsLost(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		c.isolate(leader)
		events := leader.server.Events(10_000)
		begun := time.Now()
		leader.stop()
		require.LessOrEqual(t, time.Since(begun), 600*time.Millisecond, "an election timeout of silence and no longer")
		require.ErrorIs(t, transferOutcome(t, events), server.ErrUnknown)
		c.net.Heal()
		c.propose("after")
	})
}

func TestTransferByAnIsolatedLeaderIsUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		c.isolate(leader)
		require.ErrorIs(t, leader.server.TransferLeadership(t.Context(), group, c.others(leader)[0].id), server.ErrUnknown)
		require.NotEqual(t, raft.RoleLeader, leader.status().Role)
	})
}

// The whole cluster is stopped, one server after another. The last successor cannot win its election.
func TestCloseWaitsAtMostTwoElectionTimeoutsIfNoServerCanWin(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 5).start()
		c.propose("before")
		leader := c.leader()
		for _, m := range c.others(leader)[:3] {
			m.stop()
		}
		begun := time.Now()
		leader.stop()
		require.LessOrEqual(t, time.Since(begun), 2*600*time.Millisecond)
	})
}

func TestCloseWaitsAtMostTwoElectionTimeoutsForASuccessor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		c.isolate(leader)
		answers := make(chan error, 1)
		leader.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("no quorum")},
			completion(func(_ []byte, err error) { answers <- err }))
		begun := time.Now()
		leader.stop()
		require.LessOrEqual(t, time.Since(begun), 1200*time.Millisecond)
		require.ErrorIs(t, <-answers, server.ErrUnknown)
		c.net.Heal()
		c.propose("after")
	})
}

// CloseNow leaves it to the other servers to notice that the leader is gone, as after a crash.
func TestCloseNowDoesNotTransferLeadership(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		term := leader.status().Term
		leader.stopBy((*server.Server).CloseNow)
		for _, m := range c.others(leader) {
			require.Equal(t, term, m.status().Term)
			require.Equal(t, raft.RoleFollower, m.status().Role)
		}
		c.propose("after")
	})
}

// While Close transfers leadership, each proposal is either executed or refused.
func TestProposalsDuringCloseAreCompleted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		leader := c.leader()
		s := leader.server
		closed := make(chan struct{})
		var executed, refused int
		go func() {
			defer close(closed)
			leader.stop()
		}()
		for n := range 1000 {
			_, err := s.Propose(t.Context(), group, fmt.Appendf(nil, "n%d", n))
			switch {
			case err == nil:
				executed++
			case errors.Is(err, server.ErrClosed):
				<-closed
				c.awaitSameState()
				commands := ledgerOf(c.leader().machine).commands()
				require.GreaterOrEqual(t, len(commands), 1+executed)
				require.Less(t, len(commands), 1+executed+refused+1)
				return
			default:
				refused++
				time.Sleep(time.Millisecond)
			}
		}
		t.Fatal("it never closes")
	})
}
