package server_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

func (m *member) asMember() raft.Member {
	identity, err := m.log.Identity()
	require.NoError(m.cluster.t, err)
	return raft.Member{ID: m.id, Store: identity.Store, Address: memnet.Address(m.id)}
}

func addVoter(m *member) raft.Change {
	return raft.Change{Kind: raft.ChangeAddVoter, Member: m.asMember()}
}

func removeMember(m *member) raft.Change {
	return raft.Change{Kind: raft.ChangeRemove, Member: raft.Member{ID: m.id}}
}

// tryChange sends a change to the current leader. Like a client, it retries until the outcome is final.
func (c *cluster) tryChange(changes ...raft.Change) (raft.MembershipAt, error) {
	c.t.Helper()
	for range 100 {
		at, err := c.leader().server.ChangeMembership(c.t.Context(), group, raft.MembershipChange{Changes: changes})
		if err == nil || !errors.Is(err, server.ErrUnknown) && !errors.Is(err, server.ErrNotLeader) &&
			!errors.Is(err, server.ErrNoLeader) && !errors.Is(err, server.ErrBusy) {
			return at, err
		}
		time.Sleep(20 * time.Millisecond)
	}
	c.t.Fatal("no answer about the membership")
	return raft.MembershipAt{}, nil
}

func (c *cluster) mustChange(changes ...raft.Change) raft.Membership {
	c.t.Helper()
	at, err := c.tryChange(changes...)
	require.NoError(c.t, err)
	require.False(c.t, at.Membership.Changing())
	return at.Membership
}

func memberIDs(list []raft.Member) (all []raft.ServerID) {
	for _, m := range list {
		all = append(all, m.ID)
	}
	return all
}

func TestGroupGrowsToThreeServersAndShrinksToADifferentOne(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose("alone")
		two, three := c.join(2, raft.StoreID{2}), c.join(3, raft.StoreID{3})
		require.Equal(t, []raft.ServerID{1, 2, 3}, memberIDs(c.mustChange(addVoter(two), addVoter(three)).Voters))
		c.propose("three")
		c.awaitSameState()
		require.Equal(t, []string{"alone", "three"}, ledgerOf(three.machine).commands())
		at, err := c.leader().server.Members(t.Context(), group)
		require.NoError(t, err)
		require.Equal(t, []raft.ServerID{1, 2, 3}, memberIDs(at.Membership.Voters))
		require.Equal(t, raft.StoreID{3}, at.Membership.Voters[2].Store)

		one := c.members[0]
		sub := one.server.Events(1000)
		require.Equal(t, []raft.ServerID{3}, memberIDs(c.mustChange(removeMember(one), removeMember(two)).Voters))
		require.Same(t, three, c.leader())
		c.propose("only the third")
		require.Equal(t, []string{"alone", "three", "only the third"}, ledgerOf(three.machine).commands())
		require.Eventually(t, func() bool { st, _ := one.server.GroupStatus(group); return st.Removed }, time.Minute, time.Millisecond)
		st, _ := one.server.GroupStatus(group)
		require.Contains(t, st.Refusal, "server 1 was removed from the group")
		require.Contains(t, drainEventKinds(sub), server.EventRemoved)
		require.NoError(t, one.server.Err())

		// The removed server redirects clients, which may know no other server.
		_, err = one.server.Propose(t.Context(), group, []byte("sent on"))
		var hint *server.NotLeaderError
		require.ErrorAs(t, err, &hint)
		require.Equal(t, raft.ServerID(3), hint.Leader)
		require.Equal(t, memnet.Address(3), hint.Address)
	})
}

// drainEventKinds returns the kinds of all queued events.
func drainEventKinds(sub *server.Subscription) (all []server.EventKind) {
	for {
		select {
		case e := <-sub.Events():
			all = append(all, e.Kind)
		default:
			return all
		}
	}
}

// A new server first receives old memberships that do not include it. It must not conclude that it was removed.
func TestJoiningServerDoesNotReportARemoval(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		for n := range 50 {
			c.propose(fmt.Sprint(n))
		}
		two, three := c.join(2, raft.StoreID{2}), c.join(3, raft.StoreID{3})
		second, third := two.server.Events(10_000), three.server.Events(10_000)
		c.mustChange(addVoter(two))
		c.mustChange(addVoter(three))
		c.awaitSameState()
		for _, m := range []*member{two, three} {
			require.False(t, m.status().Removed)
			require.Empty(t, m.status().Refusal)
		}
		require.NotContains(t, drainEventKinds(second), server.EventRemoved)
		require.NotContains(t, drainEventKinds(third), server.EventRemoved)
		c.mustChange(removeMember(two))
		require.Eventually(t, func() bool { return two.status().Removed }, time.Minute, time.Millisecond)
		require.Contains(t, drainEventKinds(second), server.EventRemoved)
	})
}

// A removed server tells the operator what to do and keeps running. If it is added again, it counts towards the
// majority.
func TestRemovedServerGivesAdviceAndCanRejoinWithoutARestart(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		gone := c.others(c.leader())[0]
		sub := gone.server.Events(1000)
		c.mustChange(removeMember(gone))
		require.Eventually(t, func() bool { return gone.status().Removed }, time.Minute, time.Millisecond)
		var reported error
		for reported == nil {
			if e := <-sub.Events(); e.Kind == server.EventRemoved {
				reported = e.Err
			}
		}
		require.ErrorContains(t, reported, fmt.Sprintf("server %d was removed from the group; if it is in no other group, stop it, and keep its data directory", gone.id))
		require.Equal(t, gone.status().Refusal, reported.Error())
		c.propose("without it")
		require.Equal(t, raft.RoleFollower, gone.status().Role)
		c.mustChange(addVoter(gone))
		c.awaitSameState()
		require.Equal(t, []string{"without it"}, ledgerOf(gone.machine).commands())
		require.False(t, gone.status().Removed)
		require.Empty(t, gone.status().Refusal)
		for _, m := range c.others(gone) {
			if m != c.leader() {
				m.crash(1)
				break
			}
		}
		c.propose("it counts")
	})
}

// A server that was down during its removal is still a member according to its own log. Its peers notify it of the
// removal, and it then redirects clients.
func TestServerRemovedWhileDownRedirectsClients(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) { o.Group.JoinTimeout = 5 * time.Second }
		}).start()
		gone := c.others(c.leader())[0]
		gone.crash(1)
		c.mustChange(removeMember(gone))
		require.Eventually(t, func() bool { // the leader stops replicating, so the removal never reaches that log
			return !slices.ContainsFunc(c.leader().status().Progress, func(p raft.ProgressStatus) bool { return p.ID == gone.id })
		}, time.Minute, time.Millisecond)
		gone.start()
		require.Eventually(t, func() bool { return gone.status().Removed }, time.Minute, time.Millisecond)
		require.Len(t, gone.status().Membership.Voters, 3)
		named := make(map[raft.ServerID]bool)
		for range 4 {
			_, err := gone.server.Propose(t.Context(), group, []byte("sent on"))
			var hint *server.NotLeaderError
			require.ErrorAs(t, err, &hint)
			require.Equal(t, memnet.Address(hint.Leader), hint.Address)
			named[hint.Leader] = true
		}
		require.Len(t, named, 2)
		require.NotContains(t, named, gone.id)
	})
}

func TestMembershipSurvivesARestart(t *testing.T) {
	for _, snapshot := range []bool{false, true} {
		t.Run(fmt.Sprint("snapshot ", snapshot), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 1).start()
				two, three := c.join(2, raft.StoreID{2}), c.join(3, raft.StoreID{3})
				want := c.mustChange(addVoter(two), addVoter(three))
				c.propose("a")
				c.awaitSameState()
				for k, m := range c.members {
					if snapshot {
						require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
					}
					m.crash(uint64(k))
				}
				for _, m := range c.members {
					m.start()
					st, _ := m.server.GroupStatus(group)
					require.Equal(t, want, st.Membership)
				}
				c.propose("b")
				c.awaitSameState()
				at, err := c.leader().server.Members(t.Context(), group)
				require.NoError(t, err)
				require.Equal(t, want, at.Membership)
				require.NotZero(t, at.Index)
				require.Equal(t, []string{"a", "b"}, ledgerOf(three.machine).commands())
			})
		})
	}
}

func TestJoiningServerFetchesASnapshotIfTheLogIsCompacted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) { o.Group.SnapshotLogBytes, o.Group.SnapshotKeepBytes = 512, 1 }
		}).start()
		for k := range 200 {
			c.propose(fmt.Sprint("command ", k))
		}
		require.Eventually(t, func() bool { st, _ := c.members[0].server.GroupStatus(group); return st.First > 1 }, time.Minute, time.Millisecond)
		two := c.join(2, raft.StoreID{2})
		c.mustChange(addVoter(two))
		c.propose("both")
		c.awaitSameState()
		require.Len(t, ledgerOf(two.machine).commands(), 201)
	})
}

func TestRefusedChangesGiveAReasonAndAdvice(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) { o.Group.JoinTimeout = 5 * time.Second }
		}).start()
		leader := c.leader()
		ask := func(m raft.MembershipChange) error {
			_, err := leader.server.ChangeMembership(t.Context(), group, m)
			return err
		}
		one := func(kind raft.ChangeKind, m raft.Member) raft.MembershipChange {
			return raft.MembershipChange{Changes: []raft.Change{{Kind: kind, Member: m}}}
		}
		err := ask(one(raft.ChangePromote, raft.Member{ID: 9}))
		require.ErrorIs(t, err, server.ErrChangeImpossible)
		require.EqualError(t, err, "oarlock: impossible membership change: promote server 9: it is not a member")
		moved := one(raft.ChangeDemote, raft.Member{ID: 3})
		moved.From = 1 << 40
		require.ErrorIs(t, ask(moved), server.ErrChangeMoved)
		_, err = c.others(leader)[0].server.ChangeMembership(t.Context(), group, one(raft.ChangeDemote, raft.Member{ID: 3}))
		require.ErrorIs(t, err, server.ErrNotLeader)
		_, err = leader.server.ChangeMembership(t.Context(), 9, one(raft.ChangeDemote, raft.Member{ID: 3}))
		require.ErrorIs(t, err, server.ErrNoGroup)

		never := one(raft.ChangeAddVoter, raft.Member{ID: 7, Store: raft.StoreID{7}, Address: memnet.Address(7)})
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := ask(never); !errors.Is(err, server.ErrChangeAborted) {
				t.Errorf("a new member that never started: %v", err)
			}
		})
		synctest.Wait()
		open, err := leader.server.Members(t.Context(), group)
		require.NoError(t, err)
		require.True(t, open.Membership.Changing())
		err = ask(one(raft.ChangeDemote, raft.Member{ID: 3}))
		require.ErrorIs(t, err, server.ErrChangeOpen)
		require.ErrorContains(t, err, "cancel it")
		wg.Wait()
		at, err := leader.server.Members(t.Context(), group)
		require.NoError(t, err)
		require.False(t, at.Membership.Changing())
		require.Len(t, at.Membership.Voters, 3)
		c.propose("as before")
	})
}

// A new leader that has no response from a server yet cannot decide whether a change is safe. The ErrBusy must give
// that reason, so that it is not mistaken for a full queue.
func TestChangeRightAfterAnElectionIsBusyAndSaysWhy(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		old := c.leader()
		down, next := c.others(old)[0], c.others(old)[1]
		down.crash(1)
		require.Eventually(t, func() bool { // a newly elected leader may not know yet that the target is reachable
			return old.server.TransferLeadership(t.Context(), group, next.id) == nil
		}, time.Minute, time.Millisecond)
		require.Eventually(t, func() bool { return c.leader() == next }, time.Minute, time.Millisecond)
		ask := raft.MembershipChange{Changes: []raft.Change{removeMember(old)}}
		_, err := next.server.ChangeMembership(t.Context(), group, ask)
		require.ErrorIs(t, err, server.ErrBusy)
		require.ErrorIs(t, err, raft.ErrChangeEarly)
		require.ErrorContains(t, err, fmt.Sprintf("server %d has not answered yet", down.id))
		require.ErrorContains(t, err, "try again soon")
		plan, err := next.server.PlanMembership(t.Context(), group, ask)
		require.NoError(t, err)
		require.ErrorIs(t, plan.Refused, server.ErrBusy)
		require.ErrorContains(t, plan.Refused, "try again soon")
		require.Eventually(t, func() bool {
			_, err = next.server.ChangeMembership(t.Context(), group, ask)
			return !errors.Is(err, server.ErrBusy)
		}, time.Minute, time.Millisecond)
		require.EqualError(t, err, fmt.Sprintf("%v: 2 of the 2 new voters must follow the leader, but server %d is unreachable (start it); "+
			"force the change only if these servers will never come back", server.ErrChangeUnsafe, down.id))
	})
}

func TestPlanPredictsAChangeWithoutApplyingIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		leader := c.leader()
		before, err := leader.server.Members(t.Context(), group)
		require.NoError(t, err)
		gone := c.others(leader)[0]
		gone.crash(1)
		time.Sleep(5 * time.Second)
		leader = c.leader()
		plan, err := leader.server.PlanMembership(t.Context(), group, raft.MembershipChange{Changes: []raft.Change{removeMember(gone)}})
		require.NoError(t, err)
		require.NoError(t, plan.Refused)
		require.Equal(t, 0, plan.Before, "one of three is gone")
		require.Equal(t, 0, plan.After, "two of two are there")
		require.Len(t, plan.Stages, 3)
		require.Len(t, plan.Members, 3)
		for _, m := range plan.Members {
			require.Equal(t, m.Member.ID != gone.id, m.Heard)
			require.Equal(t, m.Member.ID != gone.id, m.WillVote)
			require.True(t, m.Votes)
		}
		other := c.others(leader)[0]
		if other == gone {
			other = c.others(leader)[1]
		}
		plan, err = leader.server.PlanMembership(t.Context(), group, raft.MembershipChange{Changes: []raft.Change{removeMember(other)}})
		require.NoError(t, err)
		require.ErrorIs(t, plan.Refused, server.ErrChangeUnsafe)
		require.Equal(t, -1, plan.After)
		after, err := leader.server.Members(t.Context(), group)
		require.NoError(t, err)
		require.Equal(t, before, after)
	})
}

func TestNextLeaderFinishesAMembershipChange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		old := c.leader()
		four := c.addEmptyMember(4, raft.StoreID{4})
		four.joins = true
		change := raft.MembershipChange{Changes: []raft.Change{addVoter(four)}}
		var wg sync.WaitGroup
		wg.Go(func() {
			_, err := old.server.ChangeMembership(context.Background(), group, change)
			if !errors.Is(err, server.ErrUnknown) {
				t.Errorf("the old leader: %v", err)
			}
		})
		synctest.Wait()
		time.Sleep(time.Second)
		require.NoError(t, old.server.TransferLeadership(t.Context(), group, 0))
		wg.Wait()
		four.start()
		require.Equal(t, []raft.ServerID{1, 2, 3, 4}, memberIDs(c.mustChange(addVoter(four)).Voters))
		c.propose("four")
		c.awaitSameState()
	})
}

// slowFetchTransport delivers a snapshot in many small chunks, each after a delay.
type slowFetchTransport struct {
	transport.Transport
	parts int64
	delay time.Duration
}

func (s slowFetchTransport) FetchChunk(ctx context.Context, from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	time.Sleep(s.delay)
	r.BytesMax = min(r.BytesMax, int(r.Snapshot.Size/s.parts)+1)
	return s.Transport.FetchChunk(ctx, from, r)
}

// The new member's log does not grow during the fetch, which takes longer than the timeout for a stalled member.
func TestChangeIsNotAbortedWhileTheNewMemberFetchesASnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const timeout = 10 * time.Second // ten times JoinTimeout
		c := newCluster(t, 1, withSnapshotLimits(10_000, 1)).start()
		for k := range 50 {
			c.propose(fmt.Sprintf("%d %020000d", k, 0))
		}
		time.Sleep(time.Second)
		require.NotEmpty(t, c.members[0].snapshotIndexes())
		plain := c.options
		c.options = func(o *server.Options) {
			plain(o)
			o.Group.JoinTimeout = timeout / 10
			o.Transport = slowFetchTransport{o.Transport, 20, timeout / 5}
		}
		c.members[0].stop()
		c.members[0].start()
		newMember := c.join(2, raft.StoreID{2})
		began := time.Now()
		require.Len(t, c.mustChange(addVoter(newMember)).Voters, 2)
		require.Greater(t, time.Since(began), 2*timeout)
		c.awaitSameState()
	})
}
