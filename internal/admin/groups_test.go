package admin_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// leaderlessCatalog is a cluster that never says whether it has shards.
type leaderlessCatalog struct{ admin.Cluster }

func (leaderlessCatalog) CatalogStage(ctx context.Context) (wire.UpgradeStatus, error) {
	<-ctx.Done()
	return wire.UpgradeStatus{}, ctx.Err()
}

func TestListOfShardsWaitsNoLongerForALeaderThanAnUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		a, began := admin.Admin{Cluster: leaderlessCatalog{}}, time.Now()
		_, _, err := a.WithShards(ctx, []raft.GroupID{raft.DefaultGroup, wire.CatalogGroup})
		require.ErrorContains(t, err, "cannot list the shards")
		require.Equal(t, 15*time.Second, time.Since(began))
	})
}
