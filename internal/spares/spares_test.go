package spares

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// watched is a group with the voters 1 to 5 and the spares 6 and 7, which server 1 leads.
type watched struct {
	Group
	clock      Clock
	now, after time.Duration
}

func newWatched() *watched {
	w := &watched{after: time.Minute}
	w.Leader = &raft.Status{ID: 1, Term: 1, ElectionTimeoutMax: time.Second}
	w.Profiles, w.Catalog = make(map[raft.ServerID]wire.Profile), new(catalog.State)
	for id := raft.ServerID(1); id <= 7; id++ {
		m, p := &w.Leader.Membership, wire.Profile{Tags: make(map[string]string)}
		if id <= 5 {
			m.Voters = append(m.Voters, raft.Member{ID: id})
		} else {
			m.Learners, p.Mark = append(m.Learners, raft.Member{ID: id}), wire.MarkSpare
		}
		if id > 1 {
			w.Leader.Progress = append(w.Leader.Progress, raft.ProgressStatus{ID: id, Ready: true, Applied: 9})
		}
		w.Profiles[id] = p
		w.Catalog.Servers = append(w.Catalog.Servers, catalog.Server{Store: catalog.Store{Server: id}, Voter: id <= 5})
	}
	return w
}

func (w *watched) progress(id raft.ServerID) *raft.ProgressStatus { return &w.Leader.Progress[id-2] }

// pass lets seconds pass in which only the given servers are silent, and returns the last finding.
func (w *watched) pass(seconds int, silent ...raft.ServerID) (dead raft.ServerID) {
	for range seconds {
		w.now += time.Second
		before := make(map[raft.ServerID]time.Duration)
		for _, p := range w.Leader.Progress {
			before[p.ID], w.progress(p.ID).Silent = p.Silent, 0
		}
		for _, id := range silent {
			w.progress(id).Silent = before[id] + time.Second
		}
		dead = w.clock.Dead(w.now, w.after, w.Leader, w.Catalog)
	}
	return dead
}

func TestServerIsDeadOnlyAfterTheFullTimeOfSilence(t *testing.T) {
	for name, restart := range map[string]func(*watched){
		"an answer":                   func(w *watched) { w.pass(1) },
		"an answer between two calls": func(w *watched) { w.progress(2).Silent = 0 },
		"a new leader":                func(w *watched) { w.Leader.Term++ },
	} {
		w := newWatched()
		require.Zero(t, w.pass(59, 2), name)
		restart(w)
		require.Zero(t, w.pass(59, 2), name)
		require.EqualValues(t, 2, w.pass(2, 2), name)
	}
}

func TestVeryShortSettingStillWaitsFiveElectionTimeouts(t *testing.T) {
	w := newWatched()
	w.after = time.Millisecond
	require.Zero(t, w.pass(5, 2))
	require.EqualValues(t, 2, w.pass(1, 2))
}

func TestLagIsNoDeath(t *testing.T) {
	w := newWatched()
	*w.progress(2) = raft.ProgressStatus{ID: 2, State: raft.ProgressSnapshot}
	require.Zero(t, w.pass(600))
}

func TestTimeStandsStillDuringAPauseOrASecondSilence(t *testing.T) {
	w := newWatched()
	require.Zero(t, w.pass(30, 2))
	require.Zero(t, w.pass(600, 2, 3))
	w.Catalog.Paused = true
	require.Zero(t, w.pass(600, 2))
	w.Catalog.Paused = false
	require.Zero(t, w.pass(30, 2))
	require.EqualValues(t, 2, w.pass(1, 2))
	require.Zero(t, w.pass(1, 2, 3))
}

func TestSilentLearnerBlocksOnlyWhileItHoldsAShard(t *testing.T) {
	w := newWatched()
	learner := w.Catalog.Server(7)
	shard := &catalog.Record{Phase: catalog.Active, Members: []catalog.Store{learner.Store}, Holders: []catalog.Store{learner.Store}}
	w.Catalog.Groups = []*catalog.Record{shard}
	require.Zero(t, w.pass(600, 2, 7))
	learner.Down = true
	require.Zero(t, w.pass(600, 2), "only the catalog knows of it")
	shard.Members = nil
	require.EqualValues(t, 2, w.pass(61, 2, 7))
}

func TestOnlyAMarkedAndHealthyLearnerTakesAVote(t *testing.T) {
	require.EqualValues(t, 6, newWatched().Successor(2))
	require.Zero(t, newWatched().Successor(7), "a learner has no vote")
	for name, spoil := range map[string]func(*watched){
		"no mark":   func(w *watched) { delete(w.Profiles, 6) },
		"a voter":   func(w *watched) { w.Leader.Membership.Learners = w.Leader.Membership.Learners[1:] },
		"silent":    func(w *watched) { w.progress(6).Silent = time.Second },
		"behind":    func(w *watched) { w.progress(6).Ready = false },
		"restoring": func(w *watched) { w.progress(6).State = raft.ProgressSnapshot },
		"wrong":     func(w *watched) { w.progress(6).Applied = 1 },
		"full":      func(w *watched) { w.progress(6).Full = true },
		"lost data": func(w *watched) { w.progress(6).LostLog = true },
		"draining":  func(w *watched) { w.Catalog.Server(6).Draining = true },
	} {
		w := newWatched()
		spoil(w)
		require.Equal(t, []raft.ServerID{7}, w.Ready(), name)
	}
}

func TestWitnessKeepsItsVoteAndMovesNone(t *testing.T) {
	for _, witness := range []raft.ServerID{1, 2} {
		w := newWatched()
		w.Profiles[witness] = wire.Profile{Mark: wire.MarkWitness}
		require.Zero(t, w.Successor(2))
	}
}

func TestSpareComesFromTheDeadServersZoneOrElseTheEmptiest(t *testing.T) {
	for zones, want := range map[string]raft.ServerID{"abbbacb": 7, "abcddac": 6, "abcdddc": 7, "abcddde": 7} {
		w := newWatched()
		for i, zone := range zones {
			w.Profiles[raft.ServerID(i+1)].Tags[wire.ZoneTag] = string(zone)
		}
		require.Equal(t, want, w.Successor(2), zones)
	}
}
