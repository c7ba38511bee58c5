package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func TestCatalogExecutesNoCommandOfAClientUntilItIsActive(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		s := c.members[0].server
		first := c.newClient()
		_, err := first.Upgrade(t.Context(), client.UpgradeFinalize)
		require.NoError(t, err)
		status, err := first.Upgrade(t.Context(), wire.UpgradeStartCatalog)
		require.NoError(t, err)
		require.True(t, status.CatalogStarting)
		p := internals.Of(s)
		require.NoError(t, p.Open(server.GroupOptions{ID: wire.CatalogGroup, StateMachine: &ledger{}, Founders: c.initialMembers()}, nil))
		propose := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			_, err := first.Group(wire.CatalogGroup).Propose(ctx, []byte("command"))
			return err
		}
		require.ErrorContains(t, propose(), "has not reached all voters")

		mark := p.Replica(raft.DefaultGroup).Mark
		mark.Active = true
		require.NoError(t, p.Activate(t.Context(), mark))
		require.NoError(t, propose())
	})
}
