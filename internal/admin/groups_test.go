package admin_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// leaderlessCatalog is a cluster that never says whether it has shards.
type leaderlessCatalog struct{ admin.Cluster }

func (leaderlessCatalog) CatalogStage(ctx context.Context) (wire.UpgradeStatus, error) {
	<-ctx.Done()
	return wire.UpgradeStatus{}, ctx.Err()
}

func TestListOfShardsWaitsUntilTheCallersDeadlineButNotForEver(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		waitOf := func(ctx context.Context) time.Duration {
			a, began := admin.Admin{Cluster: leaderlessCatalog{}}, time.Now()
			_, _, err := a.WithShards(ctx, []raft.GroupID{raft.DefaultGroup, wire.CatalogGroup})
			require.ErrorContains(t, err, "cannot list the shards")
			return time.Since(began)
		}
		require.Equal(t, time.Hour, waitOf(ctx))
		require.Equal(t, 15*time.Second, waitOf(t.Context()))
	})
}
