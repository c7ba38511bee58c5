package oarlock_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/server"
)

// monitoredNode has what a program sets up once, directly after its start.
type monitoredNode struct {
	t              *testing.T
	node           *oarlock.Node
	pages, metrics http.Handler
	events         *server.Subscription
}

func monitorNode(t *testing.T, n *oarlock.Node) monitoredNode {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(monitor.NodeCollector(n))
	return monitoredNode{t, n, monitor.NodeHandler(n, monitor.Options{}), promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), n.Events(4096)}
}

func requestPage(h http.Handler, path string) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	h.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
	return response
}

// requireCurrent requires that all parts show the node's present server. It returns the events so far, by kind.
func (m monitoredNode) requireCurrent() map[server.EventKind]int {
	testcluster.Wait(m.t, "/readyz succeeds", func() bool { return requestPage(m.pages, "/readyz").Code == http.StatusOK })
	s := m.node.Server()
	for _, h := range []http.Handler{m.pages, m.metrics} {
		require.Contains(m.t, requestPage(h, "/metrics").Body.String(), s.Status().Identity.Store.String())
	}
	marker := errors.New("a problem of the test")
	s.SetProblem("test", marker)
	s.SetProblem("test", nil)
	kinds := make(map[server.EventKind]int)
	for {
		require.NotEmpty(m.t, m.events.Events(), "the event of the problem is missing")
		e := <-m.events.Events()
		if errors.Is(e.Err, marker) {
			return kinds
		}
		kinds[e.Kind]++
	}
}

func TestMonitoringOfANodeContinuesAfterItsFirstStart(t *testing.T) {
	c := newListedCluster(t, 2)
	c.run(1)
	m := monitorNode(t, c.Nodes[1])
	require.Equal(t, http.StatusOK, requestPage(m.pages, "/livez").Code)
	c.run(2)
	c.requireOneHistory()
	kinds := m.requireCurrent()
	require.NotZero(t, kinds[server.EventLeader])
	require.Zero(t, kinds[server.EventFenced])
	c.Stop(1)
	require.Equal(t, http.StatusServiceUnavailable, requestPage(m.pages, "/livez").Code)
	for e := range m.events.Events() {
		require.NotEqual(t, server.EventFenced, e.Kind)
	}
}
