package monitor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Options configures a Handler.
type Options struct {
	// Profiles enables the pprof endpoints at /debug/pprof/. Taking a profile slows the server down, and the endpoints
	// expose the process's command line.
	Profiles bool
}

// Handler serves a server's monitoring page, metrics, status and health checks. It is read-only and requires neither
// TLS nor a password, so anyone who can reach it can see the cluster's addresses and errors, but no text of the application. Until
// the server stops, the handler records its events, and asks the other members for their state every few seconds.
//
// For the server of a node, use NodeHandler.
func Handler(s *server.Server, o Options) http.Handler { return newHandler(s, o, s.Err) }

func newHandler(s *server.Server, o Options, stopErr func() error) http.Handler {
	h := &handler{server: s, stopErr: stopErr, history: recordEvents(s), readiness: readinessChecker{server: s}}
	h.judge = newJudge(s, h.history)
	h.samples.before, h.samples.beforeAt = h.samples.status(s), time.Now()
	go h.observe()
	routes := http.NewServeMux()
	for route, file := range pageRoutes {
		routes.Handle(route, file)
	}
	routes.Handle("/metrics", metricsHandler(newCollector(h.judge, true)))
	routes.Handle("/metrics/brief", metricsHandler(newCollector(h.judge, false)))
	eachShard := newCollector(h.judge, true)
	eachShard.allShards = true
	routes.Handle("/metrics/shards", metricsHandler(eachShard))
	routes.HandleFunc("/shards", h.serveShards)
	routes.HandleFunc("/application", h.serveApplication)
	routes.HandleFunc("/livez", h.serveLiveness)
	routes.HandleFunc("/readyz", h.serveReadiness)
	routes.HandleFunc("/status", h.serveStatus)
	routes.HandleFunc("/events", h.serveEvents)
	routes.HandleFunc("/verdict", h.serveVerdict)
	routes.HandleFunc("/samples", h.serveSamples)
	if o.Profiles {
		routes.HandleFunc(profilesRoute, serveProfiles)
		routes.HandleFunc(profilesRoute+"costs", h.serveCosts)
	} else {
		routes.HandleFunc(profilesRoute, func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "profiles are off; set metrics.profiles = true, and restart the server", http.StatusForbidden)
		})
	}
	routes.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, fmt.Sprintf("no page %q; the pages are /, /metrics, /livez, /readyz, /status, /verdict and /events", r.URL.Path), http.StatusNotFound)
	})
	return readOnlyRoutes(routes)
}

func metricsHandler(c prometheus.Collector) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(c, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: scrapesMax})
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
	stopErr   func() error // the method Err of the server, or of its node
	history   *eventHistory
	readiness readinessChecker
	judge     *judge
	samples   sampleHistory
	usage     applicationUsage
}

// surveysPerSample is how often the handler surveys the cluster in each sampleInterval. More than one survey lets it
// notice an outage that is shorter than the interval.
const surveysPerSample = 2

// observe periodically checks the cluster's health and takes samples until the server stops, so that a newly opened page
// can show recent history.
func (h *handler) observe() {
	surveys := 0
	h.judge.run(func(v health.Verdict) {
		surveys++
		if surveys%surveysPerSample == 0 {
			h.samples.add(time.Now(), h.samples.status(h.server), v)
		}
	})
}

func (h *handler) serveVerdict(w http.ResponseWriter, r *http.Request) {
	view, err := h.judge.view(r.Context())
	if err != nil {
		http.Error(w, "no verdict: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	if r.URL.Query().Has("brief") && len(view.Groups) > health.GroupsListedMax {
		chosen, all := chosenGroup(r), view.Groups
		view.Groups = slices.Clone(all[:1])
		if i := slices.IndexFunc(all, func(g health.GroupVerdict) bool { return g.Group == chosen }); i > 0 {
			view.Groups = append(view.Groups, all[i])
		}
	}
	h.censor().writeJSON(w, view)
}

// chosenGroup returns the group id in the URL parameter "brief", or 0. A brief response omits groups, but must include this one.
func chosenGroup(r *http.Request) raft.GroupID {
	id, _ := strconv.ParseUint(r.FormValue("brief"), 10, 64) // Ignore the error: text that is not a number selects no group.
	return raft.GroupID(id)
}

func (h *handler) serveSamples(w http.ResponseWriter, r *http.Request) {
	group, err := strconv.ParseUint(r.FormValue("group"), 10, 64)
	var after time.Time
	if text := r.FormValue("after"); err == nil && text != "" {
		after, err = time.Parse(time.RFC3339Nano, text)
	}
	if err != nil {
		http.Error(w, fmt.Sprintf("%v; use /samples?group=ID, and optionally &after=TIME", err), http.StatusBadRequest)
		return
	}
	h.censor().writeJSON(w, h.samples.points(raft.GroupID(group), after))
}

// serveLiveness fails only if the server has stopped, because only then does a restart of the process help. The
// failure of one shard does not count, because a restart would interrupt all the others.
func (h *handler) serveLiveness(w http.ResponseWriter, _ *http.Request) {
	if err := h.stopErr(); err != nil {
		http.Error(w, "stopped: "+h.censor(err).message(err.Error()), http.StatusServiceUnavailable)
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
		text := h.censor(err).message(err.Error())
		if errors.Is(err, context.DeadlineExceeded) {
			text = "the state machine is still catching up, or no leader answers"
		}
		http.Error(w, "not ready: "+text, http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

func (h *handler) serveStatus(w http.ResponseWriter, r *http.Request) {
	// Ask before and after, because a problem may begin or end meanwhile.
	texts := internals.Of(h.server).PrivateTexts()
	st, state := h.server.Status(), health.Catalog(h.server)
	texts = append(texts, internals.Of(h.server).PrivateTexts()...)
	causes := []error{st.Err}
	for i := range st.Groups {
		causes = append(causes, st.Groups[i].Fenced, st.Groups[i].NoSnapshot)
	}
	c := newCensor(texts, causes...)
	problems := health.Problems(st)
	if !r.URL.Query().Has("brief") {
		c.writeJSON(w, struct {
			server.Status
			Problems []string
		}{st, problems})
		return
	}
	backup, shards := oldestBackup(&st, state), state != nil
	if shards { // Leave out the shards, which the page gets from /shards.
		st.Groups, st.UnopenedGroups = st.Groups[:firstFrom(st.Groups, catalog.Group)], nil
	}
	var totals any
	if len(st.Groups) > health.GroupsListedMax {
		totals, st.Groups = health.Summarize(&st, chosenGroup(r))
	}
	c.writeJSON(w, struct {
		server.Status
		Problems    []string
		Totals      any
		Time        time.Time
		Shards      bool
		Backup      *backupView
		ClusterName string
		Names       map[raft.ServerID]string
	}{st, problems, totals, time.Now(), shards, backup, h.clusterName(), h.memberNames()})
}

// clusterName returns "" for a cluster that has only an id.
func (h *handler) clusterName() string {
	name := internals.Of(h.server).ClusterName()
	if _, err := raft.ParseClusterID(name); err == nil {
		return ""
	}
	return name
}

func (h *handler) memberNames() map[raft.ServerID]string {
	names := make(map[raft.ServerID]string)
	for id, p := range h.server.Profiles(raft.DefaultGroup) {
		names[id] = p.Name
	}
	return names
}

func (h *handler) serveEvents(w http.ResponseWriter, _ *http.Request) {
	h.censor().writeJSON(w, h.history.list())
}

func (c censor) writeJSON(w http.ResponseWriter, value any) {
	text, err := json.Marshal(c.value(toJSONValue(reflect.ValueOf(value))))
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(append(text, '\n')) // The write fails only if the client has disconnected.
}
