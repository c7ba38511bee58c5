package placement

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// catalogLeader is a server that leads the catalog and every shard.
type catalogLeader struct {
	state  catalog.State
	status raft.Status
}

func (l *catalogLeader) Catalog() *catalog.State { return &l.state }

func (l *catalogLeader) Replica(raft.GroupID) wire.PlacedReplica {
	return wire.PlacedReplica{Open: true, Status: l.status}
}

// The servers of removedLeader.
const self, removed, learner, silent, sound = 1, 2, 3, 4, 5

func removedLeader() (*Reconciler, *catalog.State) {
	l := &catalogLeader{status: raft.Status{Role: raft.RoleLeader}}
	for id := raft.ServerID(removed); id <= sound; id++ {
		p := raft.ProgressStatus{ID: id, Ready: true}
		if id == silent {
			p.Silent = time.Minute
		}
		l.status.Progress = append(l.status.Progress, p)
		if id != removed {
			l.state.Servers = append(l.state.Servers, catalog.Server{Store: catalog.Store{Server: id}})
		}
		if id != learner {
			l.status.Membership.Voters = append(l.status.Membership.Voters, raft.Member{ID: id})
		}
	}
	return NewReconciler(Config{Self: catalog.Store{Server: self}, Timeout: time.Second}, l), &l.state
}

func TestRemovedLeaderGivesAShardToAVoterThatStaysAfterAPause(t *testing.T) {
	r, state := removedLeader()
	r.removed = true
	shard := &task{id: catalog.Group + 1}
	r.reconcileShard(state, shard)
	require.Empty(t, r.steps)
	require.Equal(t, taskDelayed, shard.state)

	r.now += 2 * r.config.Timeout
	r.reconcileShard(state, shard)
	require.Equal(t, []Step{{Action: Transfer, Group: shard.id, To: sound}}, r.steps)
}

func TestShardDoesNotReturnToAPreferredLeaderWithABadLink(t *testing.T) {
	for p, transfers := range map[raft.ProgressStatus]int{{}: 1, {Distant: true}: 0, {Declines: true}: 0} {
		r, state := removedLeader()
		r.server.(*catalogLeader).status.Leader = self
		p.ID, p.Ready = sound, true
		r.now = time.Minute
		shard := &task{id: catalog.Group + 1, transferAt: r.now}
		r.yield(state, &catalog.Record{Leader: sound}, &raft.Status{Progress: []raft.ProgressStatus{p}}, shard)
		require.Len(t, r.steps, transfers, "%+v", p)
	}
}

func TestRemovedLeaderGivesTheCatalogToAVoterThatStays(t *testing.T) {
	r, state := removedLeader()
	r.control(state)
	require.Equal(t, []Step{{Action: Transfer, Group: catalog.Group, To: sound}}, r.steps)
}

func TestCatalogDropsAVoterAloneOnlyOnceHalfOfTheWantedVotersVote(t *testing.T) {
	voters := func(ids ...raft.ServerID) (m raft.Membership) {
		for _, id := range ids {
			m.Voters = append(m.Voters, raft.Member{ID: id})
		}
		return m
	}
	changes := []raft.Change{{Kind: raft.ChangeAddVoter}, {Kind: raft.ChangeDemote}, {Kind: raft.ChangeRemove}}
	require.Equal(t, changes[:1], separableChanges(changes, voters(1, 2, 3, 4), voters(4, 5, 6)))
	require.Equal(t, changes, separableChanges(changes, voters(1, 2, 3, 4, 5), voters(4, 5, 6)))
	require.Equal(t, changes, separableChanges(changes, voters(1, 2), voters(1, 3)))
}

func TestOnlyTheHintAboutAStoppedReplicaNeverExpires(t *testing.T) {
	r, state := removedLeader()
	r.config.Self.Server = sound
	record := &catalog.Record{Kind: "kv", Phase: catalog.Active, Wanted: []raft.ServerID{sound}, Holders: []catalog.Store{r.config.Self}}
	r.noteOwnFailure(record, &wire.PlacedReplica{Failure: errors.New("panic\nstack")}, new(task))
	r.noteFailure(silent, "kv", errors.New("it is unreachable"))
	r.Vacate(r.now, []raft.ServerID{learner})
	hints := []string{"!3::", "!4:kv:it is unreachable", "!5:kv:panic; fix that, and restart the server"}
	require.Equal(t, hints, r.kindsAndHints(state))
	r.now += time.Hour
	require.Equal(t, hints[2:], r.kindsAndHints(state))
}

func TestLeftoverIsErasedAlthoughAnEarlierCatalogListedIt(t *testing.T) {
	r, state := removedLeader()
	r.config.Self.Server = sound
	others := []catalog.Store{{Server: learner}}
	record := &catalog.Record{ID: catalog.Group + 1, Phase: catalog.Active, Members: others, Holders: []catalog.Store{r.config.Self}}
	state.Groups, r.config.Stored = []*catalog.Record{record}, map[raft.GroupID]statemachine.GroupInfo{record.ID: {}}
	require.False(t, r.dropLeftover(state, record, &task{id: record.ID}))

	record.Holders, state.Revision = others, 1
	r.touchChanged(state)
	require.Len(t, r.queue, 1)
	r.reconcileShard(state, r.queue[0])
	require.Equal(t, []Step{{Action: Erase, Group: record.ID}}, r.steps)
}

func TestCatalogKeepsTheVoteOfADeadServerUntilTheSpareHasOne(t *testing.T) {
	status := raft.Status{Born: true}
	status.Membership.Voters, status.Membership.Learners = []raft.Member{{ID: 1}, {ID: 2}, {ID: 3}}, []raft.Member{{ID: 4}}
	state := new(catalog.State)
	for id := raft.ServerID(1); id <= 4; id++ {
		state.Servers = append(state.Servers, catalog.Server{Store: catalog.Store{Server: id}, Voter: id != 3, Down: id == 3})
	}
	for attempts := range 8 {
		r := NewReconciler(Config{Timeout: time.Second, ReplaceAfter: time.Minute}, nil)
		r.controller.mirror.retry.attempts = attempts
		r.mirrorServers(state, &status)
		require.Contains(t, r.steps[0].Change.Changes, raft.Change{Kind: raft.ChangeAddVoter, Member: raft.Member{ID: 4}})
	}
}
