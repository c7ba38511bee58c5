package node_test

import (
	"net"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestNodeNotifiesSystemdOnlyOnRequestAndOnlyAfterASuccessfulStart(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	manager, err := net.ListenPacket("unixgram", "@"+socket[max(0, len(socket)-100):])
	require.NoError(t, err)
	defer manager.Close()
	t.Setenv("NOTIFY_SOCKET", manager.LocalAddr().String())
	c := newConfig(t, 2) // The other server never runs, so there is no leader.
	require.NoError(t, c.Format(1))
	// received returns the first message after a start, or "none".
	received := func(request string, id raft.ServerID) string {
		t.Setenv("OARLOCK_NOTIFY", request)
		n, err := launch.Open(c, id, node.Options{Machine: kv.New()})
		require.Equal(t, id == 1, err == nil, "%v", err)
		if err == nil {
			require.NoError(t, n.Close())
		}
		_, err = manager.WriteTo([]byte("none"), manager.LocalAddr())
		require.NoError(t, err)
		message := make([]byte, 100)
		size, _, err := manager.ReadFrom(message)
		require.NoError(t, err)
		return string(message[:size])
	}
	require.Equal(t, "none", received("", 1))
	require.Equal(t, "none", received("1", 2))
	require.Equal(t, "READY=1", received("1", 1))
}
