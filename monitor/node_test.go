package monitor_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/server"
)

// repairingNode keeps running after its server is closed.
type repairingNode struct {
	server *server.Server
	done   <-chan struct{}
}

func (n repairingNode) Server() *server.Server { return n.server }
func (n repairingNode) Done() <-chan struct{}  { return n.done }
func (repairingNode) Err() error               { return nil }

func TestNodeIsAliveButNotReadyDuringARepair(t *testing.T) {
	withCluster(t, func(t *testing.T, _ *server.Server, followers []*server.Server) {
		pages := monitor.NodeHandler(repairingNode{followers[0], t.Context().Done()}, monitor.Options{})
		require.NoError(t, followers[0].Close())
		for path, want := range map[string]int{"/livez": http.StatusOK, "/metrics": http.StatusOK, "/readyz": http.StatusServiceUnavailable} {
			require.HTTPStatusCode(t, pages.ServeHTTP, http.MethodGet, path, nil, want)
		}
	})
}
