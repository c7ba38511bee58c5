package monitor

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/oarlock/oarlock/internal/health"
	"github.com/oarlock/oarlock/server"
)

// Options configures a Handler.
type Options struct {
	// Profiles enables the pprof endpoints at /debug/pprof/. Taking a profile slows the server down, and the endpoints
	// expose the process's command line.
	Profiles bool
}

// Handler serves a server's monitoring page, metrics, status and health checks. It is read-only and requires neither
// TLS nor a password, so anyone who can reach it can see the cluster's addresses and errors. The handler stays
// subscribed to the server's events until the server stops.
func Handler(s *server.Server, o Options) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(Collector(s), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	h := &handler{server: s, history: recordEvents(s), readiness: readinessChecker{server: s}}
	routes := http.NewServeMux()
	for route, file := range pageRoutes {
		routes.Handle(route, file)
	}
	routes.Handle("/metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: scrapesMax}))
	routes.HandleFunc("/livez", h.serveLiveness)
	routes.HandleFunc("/readyz", h.serveReadiness)
	routes.HandleFunc("/status", h.serveStatus)
	routes.HandleFunc("/events", h.serveEvents)
	if o.Profiles {
		routes.HandleFunc(profilesRoute, serveProfiles)
	} else {
		routes.HandleFunc(profilesRoute, func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "profiles are off; set metrics.profiles = true, and restart the server", http.StatusForbidden)
		})
	}
	routes.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, fmt.Sprintf("no page %q; the pages are /, /metrics, /livez, /readyz, /status and /events", r.URL.Path), http.StatusNotFound)
	})
	return readOnlyRoutes(routes)
}

// scrapesMax limits concurrent scrapes. Further requests are refused, so that monitoring cannot overload the server.
const scrapesMax = 8

// readOnlyRoutes allows only GET and HEAD, and sets headers that stop browsers from loading content from other hosts.
func readOnlyRoutes(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := w.Header()
		header.Set("Content-Security-Policy", "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "+
			"base-uri 'none'; form-action 'none'; frame-ancestors 'none'")
		header.Set("X-Content-Type-Options", "nosniff")
		header.Set("Referrer-Policy", "no-referrer")
		header.Set("Cache-Control", "no-store")
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			header.Set("Allow", "GET, HEAD")
			http.Error(w, fmt.Sprintf("%s is not allowed: all endpoints are read-only", strings.ToUpper(r.Method)), http.StatusMethodNotAllowed)
			return
		}
		next.ServeHTTP(w, r)
	})
}

type handler struct {
	server    *server.Server
	history   *eventHistory
	readiness readinessChecker
}

// serveLiveness fails only if the server has stopped, because only then does a restart of the process help.
func (h *handler) serveLiveness(w http.ResponseWriter, _ *http.Request) {
	if err := h.server.Err(); err != nil {
		http.Error(w, "stopped: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

// readyTimeout is how long /readyz waits for the server to catch up. A Kubernetes probe times out after one second by
// default.
const readyTimeout = 800 * time.Millisecond

func (h *handler) serveReadiness(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), readyTimeout)
	defer cancel()
	if err := h.readiness.check(ctx); err != nil {
		text := err.Error()
		if errors.Is(err, context.DeadlineExceeded) {
			text = "the state machine is still catching up, or no leader answers"
		}
		http.Error(w, "not ready: "+text, http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

func (h *handler) serveStatus(w http.ResponseWriter, _ *http.Request) {
	st := h.server.Status()
	writeJSON(w, struct {
		server.Status
		Problems []string
	}{st, health.Problems(st)})
}

func (h *handler) serveEvents(w http.ResponseWriter, _ *http.Request) { writeJSON(w, h.history.list()) }

func writeJSON(w http.ResponseWriter, value any) {
	text, err := JSON(value)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(append(text, '\n')) // The write fails only if the client has disconnected.
}
