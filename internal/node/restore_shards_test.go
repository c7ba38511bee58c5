package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
)

// A backup reads its list of groups after it has copied the catalog, so the copy may not show that a recovery has ended.
func TestRestoreKeepsAShardWhoseRecoveryEndedAsTheBackupBegan(t *testing.T) {
	const id = catalog.Group + 2
	p := shardedParts{restoration: new(restoration), state: &catalog.State{Groups: []*catalog.Record{{ID: id, Phase: catalog.Recovering}}}}
	require.True(t, p.isServing(id))
	p.restoration.options.UntilTime = time.Unix(1, 0)
	require.False(t, p.isServing(id), "at an earlier time, the group may not have had its data")
}
