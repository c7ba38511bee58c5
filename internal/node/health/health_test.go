package health_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

func TestProblemsListsFailuresButNotPassingStates(t *testing.T) {
	failure := errors.New("the cause")
	replica := func(group raft.GroupID, g server.GroupStatus) server.Status {
		g.Group = group
		return server.Status{Groups: []server.GroupStatus{g}}
	}
	for name, c := range map[string]struct {
		status server.Status
		want   string // the beginning of the only problem; empty if there is none
	}{
		"bootstrap":        {replica(1, server.GroupStatus{Status: raft.Status{BirthMissing: []raft.ServerID{2}}}), ""},
		"election":         {replica(1, server.GroupStatus{Status: raft.Status{Born: true}}), ""},
		"closed":           {replica(1, server.GroupStatus{Fenced: server.ErrClosed}), ""},
		"stopped":          {replica(1, server.GroupStatus{Fenced: failure}), "stopped: the cause"},
		"another group":    {replica(2, server.GroupStatus{Fenced: failure}), "group 2: stopped: the cause"},
		"refused":          {replica(1, server.GroupStatus{Refusal: "advice", LostData: true}), "advice"},
		"lost data":        {replica(1, server.GroupStatus{LostData: true}), "this store has lost data"},
		"no snapshot":      {replica(1, server.GroupStatus{NoSnapshot: failure}), "waits for the leader's snapshot: the cause"},
		"hung disk":        {replica(1, server.GroupStatus{Status: raft.Status{StorageHung: true}}), "its disk does not respond"},
		"failed store":     {server.Status{Err: failure}, "stopped: the cause"},
		"reported problem": {server.Status{Troubles: []string{"disk full"}}, "disk full"},
	} {
		problems := health.Problems(c.status)
		if c.want == "" {
			require.Equal(t, []string{}, problems, name)
			continue
		}
		require.Len(t, problems, 1, name)
		require.True(t, strings.HasPrefix(problems[0], c.want), "%s: %s", name, problems[0])
	}
}

// gatedMachine applies no command until its gate is closed.
type gatedMachine struct {
	statemachine.StateMachine
	gate chan struct{}
}

func (m gatedMachine) Apply(e statemachine.Entry) []byte {
	<-m.gate
	return m.StateMachine.Apply(e)
}

// openLoneServer opens a server on log, with the default group of which it is the only member.
func openLoneServer(t *testing.T, log persistentlog.PersistentLog) *server.Server {
	files, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
	require.NoError(t, err)
	s, err := server.Open(server.Options{
		Log: log, Snapshots: files, Group: loneGroup(raft.DefaultGroup, kv.New()),
		Transport: memnet.New(1).Transport(transport.Local{Cluster: identity.Cluster, Server: 1, Store: identity.Store, Run: 1}),
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(s.Close(), files.Close())) })
	return s
}

var identity = persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 1, Store: raft.StoreID{1}}

func loneGroup(id raft.GroupID, machine statemachine.StateMachine) server.GroupOptions {
	return server.GroupOptions{ID: id, StateMachine: machine, Founders: []raft.Member{{ID: 1, Address: memnet.Address(1)}}}
}

func waitReady(s *server.Server, group raft.GroupID) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return health.WaitReady(ctx, s, group)
}

func TestServerIsReadyOnlyAfterEveryStoredGroupIsOpenAndApplied(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		log := memlog.New(identity)
		s := openLoneServer(t, log)
		require.NoError(t, s.OpenGroup(loneGroup(2, kv.New())))
		require.NoError(t, waitReady(s, 0))
		_, err := s.Propose(t.Context(), 2, kv.Put([]byte("key"), []byte("value")))
		require.NoError(t, err)
		log = log.CrashCopy(1)
		require.NoError(t, s.Close())
		require.ErrorIs(t, waitReady(s, 0), server.ErrClosed)
		require.Empty(t, health.Problems(s.Status()), "a shutdown is not a problem")

		s = openLoneServer(t, log)
		require.NoError(t, waitReady(s, 1))
		require.ErrorIs(t, waitReady(s, 2), server.ErrNoGroup)
		err = waitReady(s, 0)
		require.ErrorIs(t, err, health.ErrTimeout)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "not opened these groups of the server's store yet: [2]")
		require.ErrorContains(t, health.Confirm(t.Context(), s), "[2]")
		require.Contains(t, strings.Join(health.Problems(s.Status()), "\n"), "groups [2] are in this server's store, but not open")

		machine := gatedMachine{kv.New(), make(chan struct{})}
		require.NoError(t, s.OpenGroup(loneGroup(2, machine)))
		err = waitReady(s, 0)
		close(machine.gate)
		require.ErrorContains(t, err, "group 2: server 1 is leader, but this server has applied only")
		require.NoError(t, waitReady(s, 0))
		require.NoError(t, health.Confirm(t.Context(), s))
		require.Empty(t, health.Problems(s.Status()))
	})
}

// unlistableLog is a log that cannot list its groups.
type unlistableLog struct{ *memlog.Log }

func (unlistableLog) Groups() ([]raft.GroupID, error) { panic("this log cannot list its groups") }

func TestServerRunsAndReportsALogThatCannotListItsGroups(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := openLoneServer(t, unlistableLog{memlog.New(identity)})
		require.NoError(t, waitReady(s, 0))
		require.Contains(t, strings.Join(health.Problems(s.Status()), "\n"), "cannot list the groups")
	})
}

func TestRemovedServerIsReadyOnlyInItsOtherGroups(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		leader, err := c.Leader(t.Context())
		require.NoError(t, err)
		require.NoError(t, c.Settle(t.Context()))
		removed := leader%3 + 1
		remove := raft.Change{Kind: raft.ChangeRemove, Member: raft.Member{ID: removed}}
		_, err = c.Client().ChangeMembership(t.Context(), raft.MembershipChange{Changes: []raft.Change{remove}})
		require.NoError(t, err)
		time.Sleep(time.Minute) // in virtual time: the leader notifies the removed server
		err = waitReady(c.Server(removed), 0)
		require.ErrorIs(t, err, health.ErrRefused)
		require.ErrorContains(t, err, "was removed")
		require.Len(t, health.Problems(c.Server(removed).Status()), 1)
		require.ErrorContains(t, health.Confirm(t.Context(), c.Server(removed)), "was removed")

		own := server.GroupOptions{ID: 2, StateMachine: kv.New(), Founders: []raft.Member{{ID: removed, Address: memnet.Address(removed)}}}
		require.NoError(t, c.Server(removed).OpenGroup(own))
		require.NoError(t, waitReady(c.Server(removed), 2))
		require.NoError(t, health.Confirm(t.Context(), c.Server(removed)), "the server is still a member of group 2")
	})
}

func TestNewStoreIsReadyOnlyOnceItVotes(t *testing.T) {
	member := func(id raft.ServerID, store byte) raft.Member { return raft.Member{ID: id, Store: raft.StoreID{store}} }
	before := []raft.Member{member(1, 1), member(2, 1), member(3, 1)}
	after := []raft.Member{member(1, 1), member(2, 1), member(3, 2)}
	for stage, c := range map[string]struct {
		raft.Membership
		waits bool
	}{
		"before the change": {raft.Membership{Voters: before}, true},
		"catching up":       {raft.Membership{Voters: before, WantedVoters: after}, true},
		"joint":             {raft.Membership{Voters: after, Outgoing: before, WantedVoters: after}, true},
		"settled":           {raft.Membership{Voters: after}, false},
		"as a learner":      {raft.Membership{Voters: after[:2], Learners: after[2:]}, false},
	} {
		require.Equal(t, c.waits, health.AwaitsVote(c.Membership, 3, raft.StoreID{2}), stage)
		require.False(t, health.AwaitsVote(c.Membership, 1, raft.StoreID{1}), "another voter stays ready: %s", stage)
	}
}
