package server_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

func TestProposalsDuringATransferAreHeldAndNotLost(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("first")
		old := c.leader()
		to := c.others(old)[1]
		var wg sync.WaitGroup
		var mu sync.Mutex
		done, refused := 0, 0
		for k := range 50 {
			wg.Go(func() {
				time.Sleep(time.Duration(k) * time.Millisecond)
				_, err := old.server.Propose(t.Context(), group, fmt.Append(nil, "command ", k))
				mu.Lock()
				defer mu.Unlock()
				switch {
				case err == nil:
					done++
				case errors.Is(err, server.ErrUnknown):
					t.Errorf("command %d: %v", k, err)
				default:
					refused++
				}
			})
		}
		time.Sleep(10 * time.Millisecond)
		require.NoError(t, old.server.TransferLeadership(t.Context(), group, to.id))
		wg.Wait()
		require.Same(t, to, c.leader())
		require.NoError(t, to.server.TransferLeadership(t.Context(), group, to.id), "it leads already")
		c.awaitSameState()
		require.Len(t, ledgerOf(to.machine).commands(), 1+done, "%d were refused", refused)
		require.Positive(t, done)
		require.Positive(t, refused)
	})
}

func TestTransferToAnInvalidTargetIsRefused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		err := leader.server.TransferLeadership(t.Context(), group, 9)
		require.ErrorIs(t, err, server.ErrTransferTarget)
		err = c.others(leader)[0].server.TransferLeadership(t.Context(), group, leader.id)
		require.ErrorIs(t, err, server.ErrNotLeader)
		require.ErrorIs(t, leader.server.StepDown(t.Context(), 9), server.ErrNoGroup)
		require.Same(t, leader, c.leader())
		c.propose("as before")
	})
}

// Each new leader gets a request at a random moment, often before any follower has answered it.
func TestNewLeaderRefusesATransferOnlyToAServerThatIsDown(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 5).start()
		c.propose("first")
		leader := c.leader()
		down := c.others(leader)[0]
		down.crash(1)
		c.propose("second")
		require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: time.Millisecond, DelayMax: 5 * time.Millisecond}))
		for to, rounds := c.others(leader)[1].id, 0; rounds < 60; to, rounds = raft.ServerID(random.IntN(6)), rounds+1 {
			err := leader.server.TransferLeadership(t.Context(), group, to)
			if to == down.id {
				require.ErrorIs(t, err, server.ErrTransferTarget)
				require.ErrorContains(t, err, "is unreachable")
				continue
			}
			require.NoError(t, err, "from %d to %d", leader.id, to)
			synctest.Wait()
			require.Eventually(t, func() bool {
				return c.countGroups(func(_ *member, st server.GroupStatus) bool { return st.Role == raft.RoleLeader }) == 1
			}, time.Second, time.Duration(1+random.IntN(15))*time.Millisecond)
			leader = c.leaderOf(group)
			require.Contains(t, []raft.ServerID{0, leader.id}, to)
		}
	})
}

func TestParkedProposalsAreExecutedAfterAFailedTransfer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		c.propose("first")
		to := c.others(leader)[0]
		// The target is cut off, so it cannot catch up.
		c.net.Partition([]raft.ServerID{to.id}, []raft.ServerID{leader.id, c.others(leader)[1].id})
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := leader.server.TransferLeadership(t.Context(), group, to.id); !errors.Is(err, server.ErrTransferFailed) {
				t.Errorf("transfer to a server that is cut off: %v", err)
			}
		})
		time.Sleep(time.Millisecond)
		result, err := leader.server.Propose(t.Context(), group, []byte("held"))
		require.NoError(t, err)
		require.Equal(t, "2", string(result))
		wg.Wait()
		synctest.Wait() // a caller has its result before the replica releases the bytes
		st, _ := leader.server.GroupStatus(group)
		require.Equal(t, raft.RoleLeader, st.Role)
		require.Zero(t, st.Uncommitted.Bytes)
	})
}

func TestLeaderStepsDownEvenWithoutASuccessor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		old := c.leader()
		require.NoError(t, old.server.StepDown(t.Context(), group))
		next := c.leader()
		require.NotSame(t, old, next)
		for k, m := range c.others(next) {
			m.crash(uint64(k))
		}
		time.Sleep(200 * time.Millisecond)
		// The leader may already have stepped down because it lost its quorum.
		if err := next.server.StepDown(t.Context(), group); err != nil {
			require.ErrorIs(t, err, server.ErrNoLeader)
		}
		st, _ := next.server.GroupStatus(group)
		require.NotEqual(t, raft.RoleLeader, st.Role)
	})
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose("alone")
		require.NoError(t, c.leader().server.StepDown(t.Context(), group))
		c.propose("and again")
	})
}

// deposeLeader isolates a leader until another server is elected.
func (c *cluster) deposeLeader(leader *member) {
	c.t.Helper()
	var rest []raft.ServerID
	for _, m := range c.others(leader) {
		rest = append(rest, m.id)
	}
	c.net.Partition([]raft.ServerID{leader.id}, rest)
	for c.leader() == leader {
		time.Sleep(50 * time.Millisecond)
	}
	c.net.Heal()
	c.awaitSameState()
}

// makeLeader deposes leaders until m is elected.
func (c *cluster) makeLeader(m *member) {
	c.t.Helper()
	for range 50 {
		leader := c.leader()
		if leader == m {
			return
		}
		c.deposeLeader(leader)
	}
	c.t.Fatalf("server %d never leads", m.id)
}

func TestReelectedLeaderAcceptsProposalsAfterItsLogWasTruncated(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("before")
		old := c.leader()
		var rest []raft.ServerID
		for _, m := range c.others(old) {
			rest = append(rest, m.id)
		}
		c.net.Partition([]raft.ServerID{old.id}, rest)
		answers := make(chan error, 100)
		for range 100 { // these entries never commit, and are far more than later leaders append
			old.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("cut")}, completion(func(_ []byte, err error) { answers <- err }))
			time.Sleep(time.Millisecond)
		}
		for range 100 {
			require.ErrorIs(t, <-answers, server.ErrUnknown)
		}
		require.NotSame(t, old, c.leader())
		c.net.Heal()
		c.awaitSameState()
		c.makeLeader(old)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := old.server.Propose(ctx, group, []byte("after"))
		require.NoError(t, err)
		require.Equal(t, []string{"before", "after"}, ledgerOf(old.machine).commands())
		synctest.Wait() // a caller has its result before the replica releases the bytes
		st := old.status()
		require.Zero(t, st.Uncommitted.Bytes)
	})
}
