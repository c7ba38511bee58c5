package replicatest_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/replica/replicatest"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// bootstrapGroup starts three new members at once, lets them run, and returns the status of their leader. The group's id
// decides which member starts the first election.
func bootstrapGroup(t *testing.T, w *replicatest.World, group raft.GroupID) server.GroupStatus {
	t.Helper()
	var initialMembers []raft.Member
	for id := raft.ServerID(1); id <= 3; id++ {
		initialMembers = append(initialMembers, raft.Member{ID: id, Address: fmt.Sprint(id)})
	}
	var members []*replicatest.Member
	for _, m := range initialMembers {
		files, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
		require.NoError(t, err)
		defer func() { require.NoError(t, files.Close()) }()
		member, err := w.Start(replicatest.Options{
			Config: replica.Config{
				Log:       memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: m.ID, Store: raft.StoreID{byte(m.ID)}}),
				Snapshots: files, Seed: uint64(group)*10 + uint64(m.ID),
			},
			Group: replica.GroupOptions{ID: group, StateMachine: new(listMachine), Founders: initialMembers},
		})
		require.NoError(t, err)
		members = append(members, member)
	}
	w.Run(3 * time.Second)
	leader := slices.IndexFunc(members, func(m *replicatest.Member) bool { return m.Replica().Status().Role == raft.RoleLeader })
	require.GreaterOrEqual(t, leader, 0, "group %d has no leader", group)
	return members[leader].Replica().Status()
}

func TestNewGroupOfThreeSendsAtMost30MessagesUntilItHasALeader(t *testing.T) {
	slowtest.Mark(t)
	for group := raft.GroupID(1); group <= 50; group++ {
		w := replicatest.New(uint64(group))
		var sent []raft.MessageType
		w.Sent = func(m *raft.Message) { sent = append(sent, m.Type) }
		require.True(t, bootstrapGroup(t, w, group).Upgrade.Finalized, "seed %d", group)
		sent = sent[:slices.Index(sent, raft.MessageHeartbeatRequest)]
		require.LessOrEqual(t, len(sent), 30, "seed %d: %v", group, sent)
	}
}

// The member never answers a leader, so whoever is elected must have its report from the bootstrap.
func TestNewGroupIsFinalizedAlthoughAMemberCrashesRightAfterTheBootstrap(t *testing.T) {
	for group := raft.GroupID(1); group <= 30; group++ {
		w, victim := replicatest.New(uint64(group)), raft.ServerID(1+group%3)
		crashed := false
		w.Sent = func(m *raft.Message) {
			// Server 1 proposes the record and announces the completion. The others only confirm the record.
			if m.From == victim && m.Type == raft.MessageBootstrapResponse && !m.Birth.IsZero() && (victim != 1 || m.Birth.Complete) {
				w.Stop(victim)
				crashed = true
			}
		}
		require.True(t, bootstrapGroup(t, w, group).Upgrade.Finalized, "seed %d", group)
		require.True(t, crashed, "seed %d", group)
	}
}
