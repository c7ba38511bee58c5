package servertest_test

import (
	"io"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// fadingRights gives new connections every right, until readOnly is set.
type fadingRights struct{ readOnly atomic.Bool }

func (r *fadingRights) Authorize(net.Conn) server.Client {
	if r.readOnly.Load() {
		return server.Client{Right: server.RightRead}
	}
	return server.Client{Right: server.RightAdmin}
}

func TestDeniedBackupGivesNoAdviceForADisaster(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		rights := new(fadingRights)
		kind := statemachine.Kind{New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return kv.New(), nil }}
		c := servertest.Start(t, servertest.Options{
			Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
			Configure: func(_ raft.ServerID, o *server.Options) { o.Clients.Authorizer = rights },
			Kinds:     func(raft.ServerID) map[string]statemachine.Kind { return map[string]statemachine.Kind{"kv": kind} },
		})
		_, err := c.Client().CreateShards(t.Context(), "users", client.ShardOptions{Kind: "kv", Count: 1})
		require.NoError(t, err)
		rights.readOnly.Store(true)
		reader, err := c.NewClient(client.Options{})
		require.NoError(t, err)
		_, err = reader.Backup(t.Context(), io.Discard, client.BackupOptions{})
		require.ErrorIs(t, err, client.ErrDenied)
		require.NotContains(t, err.Error(), "oarlock recover")
	})
}
