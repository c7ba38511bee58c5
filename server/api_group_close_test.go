package server_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

const secondGroup raft.GroupID = 2

// openSecond opens the second group with all servers as its initial members.
func (m *member) openSecond() *ledger {
	l := &ledger{hold: make(chan struct{}), holding: make(chan struct{}, 1)}
	require.NoError(m.cluster.t, m.server.OpenGroup(server.GroupOptions{ID: secondGroup, StateMachine: l, Founders: m.cluster.initialMembers()}))
	return l
}

// atSecondLeader repeats a call on all servers until one of them accepts it.
func (c *cluster) atSecondLeader(call func(*server.Server) error) *member {
	c.t.Helper()
	var err error
	for range 200 {
		for _, m := range c.members {
			if err = call(m.server); err == nil {
				return m
			}
		}
		time.Sleep(50 * time.Millisecond)
	}
	require.NoError(c.t, err)
	return nil
}

func (c *cluster) proposeInSecond(command string) *member {
	return c.atSecondLeader(func(s *server.Server) error {
		_, err := s.Propose(c.t.Context(), secondGroup, []byte(command))
		return err
	})
}

func (c *cluster) changeSecond(kind raft.ChangeKind, ids ...raft.ServerID) {
	var change raft.MembershipChange
	for _, id := range ids {
		change.Changes = append(change.Changes, raft.Change{Kind: kind, Member: raft.Member{ID: id, Store: raft.StoreID{byte(id)}, Address: memnet.Address(id)}})
	}
	c.atSecondLeader(func(s *server.Server) error {
		_, err := s.ChangeMembership(c.t.Context(), secondGroup, change)
		return err
	})
	time.Sleep(2 * time.Second)
}

func TestClosedGroupKeepsItsDataAndOpensAgain(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		for _, m := range c.members {
			m.openSecond()
		}
		leader := c.proposeInSecond("a")
		s := leader.server
		require.ErrorIs(t, s.CloseGroup(t.Context(), group), server.ErrMalformed)
		require.ErrorIs(t, s.EraseGroup(t.Context(), secondGroup), server.ErrChangeUnsafe)
		require.NoError(t, s.GroupErr(secondGroup))
		for range 2 {
			require.NoError(t, s.CloseGroup(t.Context(), secondGroup))
		}
		require.ErrorIs(t, s.EraseGroup(t.Context(), secondGroup), server.ErrChangeUnsafe)
		require.ErrorIs(t, s.GroupErr(secondGroup), server.ErrNoGroup)
		require.NoError(t, s.Err())
		require.Equal(t, []raft.GroupID{secondGroup}, s.Status().UnopenedGroups)
		c.proposeInSecond("b")
		c.propose("other")

		again := leader.openSecond()
		time.Sleep(2 * time.Second)
		require.Equal(t, []string{"a", "b"}, again.commands())
		require.Empty(t, s.Status().UnopenedGroups)
	})
}

func TestCloseGroupWaitsForTheStateMachine(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		s, l := c.members[0].server, c.members[0].openSecond()
		c.proposeInSecond("a")
		s.Submit(server.Proposal{Group: secondGroup, Kind: raft.KindCommand, Command: []byte("hold")}, completion(func([]byte, error) {}))
		<-l.holding
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		require.ErrorIs(t, s.CloseGroup(ctx, secondGroup), context.DeadlineExceeded)
		require.ErrorContains(t, s.OpenGroup(server.GroupOptions{ID: secondGroup, StateMachine: new(ledger)}), "already open")
		close(l.hold)
		require.NoError(t, s.CloseGroup(t.Context(), secondGroup))
		c.propose("the server still runs")
		synctest.Wait() // a caller has its result before the replica releases the command's bytes
		require.Zero(t, s.Status().Unapplied.Bytes+s.Status().Uncommitted.Bytes)
	})
}

func TestErasedInitialMembersWaitUntilTheyAreAddedBack(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		for _, m := range c.members {
			m.openSecond()
		}
		c.proposeInSecond("a")
		require.NoError(t, c.members[0].server.TakeSnapshot(t.Context(), secondGroup))
		c.changeSecond(raft.ChangeRemove, 1, 2)
		require.NoError(t, c.members[1].server.CloseGroup(t.Context(), secondGroup))
		var machines []*ledger
		for _, m := range c.members[:2] {
			for range 2 {
				require.NoError(t, m.server.EraseGroup(t.Context(), secondGroup))
			}
			list, err := m.files.List(secondGroup)
			require.NoError(t, err)
			require.Empty(t, list)
			m.stop()
			m.start()
			require.Empty(t, m.server.Status().UnopenedGroups)
			machines = append(machines, m.openSecond())
		}
		c.proposeInSecond("b")
		time.Sleep(5 * time.Second)
		for _, m := range c.members[:2] {
			st, _ := m.server.GroupStatus(secondGroup)
			require.True(t, st.Removed && st.Leader == 0 && st.First == st.Next, "%+v", st)
			require.Empty(t, st.Refusal)
			require.NoError(t, st.NoSnapshot)
		}

		c.changeSecond(raft.ChangeAddVoter, 1, 2)
		c.changeSecond(raft.ChangeRemove, 3)
		require.NoError(t, c.members[2].server.EraseGroup(t.Context(), secondGroup))
		c.proposeInSecond("c")
		time.Sleep(time.Second)
		for _, l := range machines {
			require.Equal(t, []string{"a", "b", "c"}, l.commands())
		}
	})
}
