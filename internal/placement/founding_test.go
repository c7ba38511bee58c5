package placement

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// restoredServer is a server whose replicas all look alike.
type restoredServer struct{ wire.PlacedReplica }

func (s *restoredServer) Replica(raft.GroupID) wire.PlacedReplica { return s.PlacedReplica }
func (s *restoredServer) Catalog() *catalog.State                 { return new(catalog.State) }

func TestCatalogThatIsReadyBeforeTheJumpIsStillAdopted(t *testing.T) {
	cluster, old, own := raft.ClusterID{1}, raft.StoreID{1}, raft.StoreID{2}
	s := &restoredServer{wire.PlacedReplica{Open: true, Founder: own, Mark: wire.CatalogMark{Cluster: cluster, Founder: old, Active: true}}}
	r := NewReconciler(Config{Cluster: cluster, Self: catalog.Store{Server: 1, ID: own}, Timeout: time.Second}, s)
	confirm := Step{Action: Confirm, Group: catalog.Group}
	require.Equal(t, []Step{confirm}, r.Steps(0))
	r.endFoundingStep(confirm, nil)

	s.Mark.Cluster, s.Status.Role = raft.ClusterID{}, raft.RoleLeader
	adopted := wire.CatalogMark{Cluster: cluster, Founder: own, Active: true}
	require.Contains(t, r.Steps(time.Minute), Step{Action: Activate, Group: raft.DefaultGroup, Mark: adopted})
}
