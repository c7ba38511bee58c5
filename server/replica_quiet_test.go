package server_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// openGroups opens the groups 2 to last.
func (m *member) openGroups(last raft.GroupID) {
	for id := raft.GroupID(2); id <= last; id++ {
		o := server.GroupOptions{ID: id, StateMachine: new(ledger), Founders: m.cluster.initialMembers()}
		require.NoError(m.cluster.t, m.server.OpenGroup(o))
	}
}

// startQuiet starts three servers with the groups 1 to last, and lets them finish their first state checks.
func startQuiet(t *testing.T, last raft.GroupID, change ...func(*cluster)) *cluster {
	c := newCluster(t, 3, change...).start()
	for _, m := range c.members {
		m.openGroups(last)
	}
	time.Sleep(7 * time.Second)
	return c
}

func (m *member) statusOf(id raft.GroupID) server.GroupStatus {
	st, ok := m.server.GroupStatus(id)
	require.True(m.cluster.t, ok)
	return st
}

// leaderOf returns the running leader with the highest term.
func (c *cluster) leaderOf(id raft.GroupID) (leader *member) {
	for _, m := range c.members {
		if m.server != nil && m.statusOf(id).Role == raft.RoleLeader && (leader == nil || m.statusOf(id).Term > leader.statusOf(id).Term) {
			leader = m
		}
	}
	require.NotNil(c.t, leader, "group %d has no leader", id)
	return leader
}

// countGroups counts the replicas of the running servers that match.
func (c *cluster) countGroups(match func(*member, server.GroupStatus) bool) (n int) {
	for _, m := range c.members {
		if m.server == nil {
			continue
		}
		for _, st := range m.server.Status().Groups {
			if match(m, st) {
				n++
			}
		}
	}
	return n
}

func (c *cluster) countAwake() int {
	return c.countGroups(func(_ *member, st server.GroupStatus) bool { return !st.Quiet })
}

func (c *cluster) countLedBy(leader *member) int {
	return c.countGroups(func(m *member, st server.GroupStatus) bool { return m == leader && st.Role == raft.RoleLeader })
}

func TestIdleGroupsHaveNoTurnsEvenWithAServerDown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const groups = 30
		c := startQuiet(t, groups)
		requireIdle := func() {
			require.Zero(t, c.countAwake())
			time.Sleep(groups * time.Second) // The groups write their last marks, one after another.
			require.Zero(t, c.countAwake())
			s := c.members[0].server
			turns, sent := server.CountTurns(s), s.Status().Transport.SentMessages
			time.Sleep(3 * time.Second)
			// The leader of group 1 may look for other histories.
			require.LessOrEqual(t, server.CountTurns(s)-turns, uint64(6))
			require.LessOrEqual(t, s.Status().Transport.SentMessages-sent, uint64(2*51), "one beat per peer and interval")
		}
		requireIdle()

		c.members[2].crash(1)
		time.Sleep(2 * time.Second)
		for id := raft.GroupID(1); id <= groups; id++ {
			_, err := c.leaderOf(id).server.Propose(t.Context(), id, []byte("while down"))
			require.NoError(t, err)
		}
		time.Sleep(7 * time.Second)
		requireIdle()
		for _, p := range c.leaderOf(2).statusOf(2).Progress {
			require.Equal(t, p.ID == 3, p.Silent > time.Second, "server %d", p.ID)
		}

		c.members[2].start()
		c.members[2].openGroups(groups)
		time.Sleep(7 * time.Second)
		require.Equal(t, 3*groups, c.countGroups(func(_ *member, st server.GroupStatus) bool { return st.Commands == 1 && st.Checks.Checks > 0 }))
		requireIdle()
	})
}

func TestServerThatLostItsDiskKeepsNoGroupAwake(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startQuiet(t, 2)
		c.members[2].crash(1)
		c.members = c.members[:2]
		wiped := c.addEmptyMember(3, raft.StoreID{33})
		wiped.start()
		wiped.openGroups(2)
		c.requireQuietDespite(wiped)
		require.Equal(t, raft.RefusalUnrecognizedStore, wiped.statusOf(2).Refused.Reason)
	})
}

func TestRemovedServerThatHearsNothingKeepsNoGroupAwake(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startQuiet(t, 2)
		removed := c.members[2]
		removed.crash(1)
		time.Sleep(2 * time.Second)
		c.mustChange(removeMember(removed))
		time.Sleep(2 * time.Minute)
		c.net.Cut(1, 3)
		c.net.Cut(2, 3)
		removed.start()
		c.requireQuietDespite(removed)
	})
}

// requireQuietDespite checks that all groups become quiet, and stay so, on all servers but the outsider.
func (c *cluster) requireQuietDespite(outsider *member) {
	time.Sleep(7 * time.Second)
	for range 100 {
		time.Sleep(7 * time.Millisecond)
		require.Zero(c.t, c.countGroups(func(m *member, st server.GroupStatus) bool { return m != outsider && !st.Quiet }))
	}
}

func TestServerWithOneGroupNeverGoesQuiet(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		for _, m := range c.members[:2] {
			require.NoError(t, m.server.OpenGroup(server.GroupOptions{ID: 2, StateMachine: new(ledger), Founders: c.initialMembers()[:2]}))
		}
		time.Sleep(3 * time.Second)
		for range 20 {
			time.Sleep(50 * time.Millisecond)
			require.Equal(t, 3, c.countAwake())
			require.True(t, c.members[0].statusOf(2).Quiet)
		}
	})
}

// withoutPreVotes stands for a server whose log names only members that have left.
type withoutPreVotes struct{ transport.Transport }

func (w withoutPreVotes) Send(messages []raft.Message) {
	w.Transport.Send(slices.DeleteFunc(slices.Clone(messages), func(m raft.Message) bool { return m.Type == raft.MessagePreVoteRequest }))
}

func TestReturningMemberCatchesUpEvenIfItCannotCall(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startQuiet(t, 2)
		absent := c.members[2]
		absent.crash(1)
		time.Sleep(2 * time.Second)
		_, err := c.leaderOf(2).server.Propose(t.Context(), 2, []byte("while down"))
		require.NoError(t, err)
		time.Sleep(7 * time.Second)
		require.Zero(t, c.countAwake())

		c.options = func(o *server.Options) { o.Transport = withoutPreVotes{o.Transport} }
		absent.start()
		absent.openGroups(2)
		time.Sleep(time.Minute)
		require.EqualValues(t, 1, absent.statusOf(2).Commands)
		require.Zero(t, c.countAwake())
	})
}

// withoutNotices is a transport that was written before notices existed.
type withoutNotices struct{ transport.Transport }

func (w withoutNotices) Send(messages []raft.Message) {
	w.Transport.Send(slices.DeleteFunc(slices.Clone(messages), func(m raft.Message) bool { return m.Type == raft.MessageNotice }))
}

func TestGroupsStayAwakeForAMemberWithoutBeats(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startQuiet(t, 4, func(c *cluster) {
			c.options = func(o *server.Options) {
				if identity, err := o.Log.Identity(); err == nil && identity.Server == 3 {
					o.Transport = withoutNotices{o.Transport}
				}
			}
		})
		require.Equal(t, 3*4, c.countAwake())
		require.Equal(t, 3*4, c.countGroups(func(_ *member, st server.GroupStatus) bool { return st.Term == 1 && st.Leader != 0 }))
	})
}

func TestLeadersAreSpreadAtTheBootstrapAndAtClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const groups = 60
		c := startQuiet(t, groups)
		require.Equal(t, c.members[0].id, c.leaderOf(group).id)
		before := make(map[*member]int)
		for _, m := range c.members {
			before[m] = c.countLedBy(m)
			require.InDelta(t, groups/3, before[m], groups/6)
		}
		c.members[0].stop()
		time.Sleep(50 * time.Millisecond)
		require.Equal(t, groups, c.countLedBy(c.members[1])+c.countLedBy(c.members[2]))
		for _, m := range c.members[1:] {
			require.GreaterOrEqual(t, c.countLedBy(m)-before[m], before[c.members[0]]/4)
		}
	})
}

// blockingCompletion blocks the turn that completes it.
type blockingCompletion chan struct{}

func (b blockingCompletion) Complete([]byte, error) { <-b }

func TestFollowersReplaceAQuietLeaderWhoseTurnHangs(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startQuiet(t, 3)
		leader, release := c.leaderOf(2), make(blockingCompletion)
		defer close(release)
		leader.server.SubmitPlan(2, raft.MembershipChange{}, release)
		time.Sleep(3 * time.Second)
		for _, m := range c.others(leader) {
			require.NotContains(t, []raft.ServerID{0, leader.id}, m.statusOf(2).Leader)
		}
	})
}

func TestQuietLeaderThatIsCutOffAnswersNoRead(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startQuiet(t, 2, func(c *cluster) { c.options = func(o *server.Options) { o.Group.ClockDriftPPM = 1000 } })
		leader := c.leaderOf(group)
		require.True(t, leader.statusOf(group).Quiet)
		require.False(t, leader.statusOf(group).Lease)
		others := c.others(leader)
		c.net.Partition([]raft.ServerID{leader.id}, []raft.ServerID{others[0].id, others[1].id})
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := leader.server.Query(ctx, group, nil, server.Consistency{Level: server.Lease})
		require.Error(t, err)
	})
}

func TestTimerOfAQuietGroupKeepsItsTimeWhenTheLeaderDies(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startQuiet(t, 2)
		leader := c.leaderOf(group)
		c.propose(fmt.Sprint("due ", int64(time.Minute)))
		time.Sleep(50 * time.Second)
		leader.crash(1)
		fired := func() bool {
			l := ledgerOf(c.others(leader)[0].machine)
			l.mu.Lock()
			defer l.mu.Unlock()
			return len(l.expired) > 0
		}
		time.Sleep(10*time.Second - time.Millisecond)
		require.False(t, fired())
		time.Sleep(time.Second)
		require.True(t, fired())
	})
}

func TestLearnerThatStartsLateIsFoundByAQuietLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startQuiet(t, 2)
		learner := raft.Member{ID: 4, Store: raft.StoreID{4}, Address: memnet.Address(4)}
		change := raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddLearner, Member: learner}}}
		_, err := c.leader().server.ChangeMembership(t.Context(), group, change)
		require.NoError(t, err)
		time.Sleep(2 * time.Second)
		require.Zero(t, c.countAwake())
		m := c.join(learner.ID, learner.Store)
		time.Sleep(10 * time.Second)
		require.Equal(t, c.leaderOf(group).statusOf(group).Commit, m.statusOf(group).Applied)
	})
}
