package monitor

import (
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/oarlock/oarlock/server"
)

// Node is an *oarlock.Node or a *slim.Node. A node replaces its server at its first start and in a repair.
type Node interface {
	Server() *server.Server
	Done() <-chan struct{}
	Err() error
}

// NodeHandler is like Handler, for the server that the node runs at the time of each request. Counters and the list of
// events begin again with each server. /livez fails only if the node has stopped, so not during a repair.
func NodeHandler(n Node, o Options) http.Handler {
	current := follow(n, func(s *server.Server) http.Handler { return newHandler(s, o, n.Err) })
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { current().ServeHTTP(w, r) })
}

// NodeCollector is like Collector, for the server that the node runs at the time of each collection.
func NodeCollector(n Node) prometheus.Collector { return &nodeCollector{follow(n, Collector)} }

type nodeCollector struct{ current func() prometheus.Collector }

// Describe implements prometheus.Collector.
func (c *nodeCollector) Describe(out chan<- *prometheus.Desc) { c.current().Describe(out) }

// Collect implements prometheus.Collector.
func (c *nodeCollector) Collect(out chan<- prometheus.Metric) { c.current().Collect(out) }

// followInterval is how often follow looks for the successor of a server that has stopped.
const followInterval = 50 * time.Millisecond

// follow calls build once for each server of a node, and returns a function that gives the result for the current one.
// It does not wait for a call of that function, because events and verdicts are recorded between requests.
func follow[T any](n Node, build func(*server.Server) T) (current func() T) {
	var mu sync.Mutex
	latest := n.Server()
	built := build(latest)
	refresh := func() (*server.Server, T) {
		mu.Lock()
		defer mu.Unlock()
		if s := n.Server(); s != latest {
			latest, built = s, build(s)
		}
		return latest, built
	}
	go func() {
		for {
			s, _ := refresh()
			<-s.Done()
			select {
			case <-time.After(followInterval):
			case <-n.Done():
				return
			}
		}
	}()
	return func() T {
		_, result := refresh()
		return result
	}
}
