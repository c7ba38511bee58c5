// Package monitor exposes a server's state as Prometheus metrics, as JSON and as a web page. A server opened from a
// configuration file serves all three at the address in metrics.listen. An application can also serve them on its own
// port, or add the metrics to its own registry:
//
//	http.Handle("/oarlock/", http.StripPrefix("/oarlock", monitor.NodeHandler(node, monitor.Options{})))
//	prometheus.MustRegister(monitor.NodeCollector(node))
//
// Everything is read-only. docs/reference/metrics.md lists the metrics and the routes.
package monitor

import (
	"bytes"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"

	"github.com/oarlock/oarlock/server"
)

// Text returns a server's metrics in the Prometheus text format.
func Text(s *server.Server) ([]byte, error) {
	registry := prometheus.NewRegistry()
	if err := registry.Register(Collector(s)); err != nil {
		return nil, fmt.Errorf("monitor: %w", err)
	}
	families, err := registry.Gather()
	if err != nil {
		return nil, fmt.Errorf("monitor: %w", err)
	}
	var text bytes.Buffer
	for _, f := range families {
		if _, err := expfmt.MetricFamilyToText(&text, f); err != nil {
			return nil, fmt.Errorf("monitor: %w", err)
		}
	}
	return text.Bytes(), nil
}
