package placement

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// catalogLeader is a server that leads the catalog.
type catalogLeader struct {
	state  catalog.State
	status raft.Status
}

func (l *catalogLeader) Catalog() *catalog.State { return &l.state }

func (l *catalogLeader) Replica(raft.GroupID) wire.PlacedReplica {
	return wire.PlacedReplica{Open: true, Status: l.status}
}

func TestRemovedLeaderGivesTheCatalogToAVoterThatStays(t *testing.T) {
	const self, removed, learner, silent, sound = 1, 2, 3, 4, 5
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
	r := NewReconciler(Config{Self: catalog.Store{Server: self}, Timeout: time.Second}, l)
	r.control(&l.state)
	require.Equal(t, []Step{{Action: Transfer, Group: catalog.Group, To: sound}}, r.steps)
}
