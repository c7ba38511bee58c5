package monitor

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/url"
	"os"
	"runtime"
	"runtime/pprof"
	"runtime/trace"
	"strconv"
	"strings"
	"time"

	"github.com/google/pprof/profile"

	"github.com/oarlock/oarlock/internal/costs"
	"github.com/oarlock/oarlock/internal/system/clock"
)

// profilesRoute is the prefix of the routes that `go tool pprof` expects.
const profilesRoute = "/debug/pprof/"

// serveProfiles serves the routes of package net/http/pprof. That package cannot be used here: importing it registers
// its handlers on http.DefaultServeMux, and so publishes the profiles on the application's own port.
func serveProfiles(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	switch name := strings.TrimPrefix(r.URL.Path, profilesRoute); name {
	case "":
		serveProfileIndex(w)
	case "cmdline":
		fmt.Fprint(w, strings.Join(os.Args, "\x00"))
	case "symbol":
		serveSymbols(w, r)
	case "profile":
		serveRecording(w, r, 30*time.Second, pprof.StartCPUProfile, pprof.StopCPUProfile)
	case "trace":
		serveRecording(w, r, time.Second, trace.Start, trace.Stop)
	default:
		serveNamedProfile(w, r, name)
	}
}

// serveCosts serves the counters from which the benchmark computes the work for each call.
func (h *handler) serveCosts(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(costs.Of(h.server)) // The write fails only if the client has disconnected.
}

func serveProfileIndex(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	fmt.Fprintln(w, "<!doctype html><title>Profiles</title><h1>Profiles</h1><ul>")
	for _, p := range pprof.Profiles() {
		link := html.EscapeString(url.PathEscape(p.Name()))
		fmt.Fprintf(w, "<li><a href=\"./%s?debug=1\">%s</a> (%d)\n", link, html.EscapeString(p.Name()), p.Count())
	}
	fmt.Fprintln(w, `<li><a href="goroutine?debug=2">stacks of all goroutines</a>`)
	fmt.Fprintln(w, `<li><a href="profile?seconds=30">CPU profile</a>`)
	fmt.Fprintln(w, `<li><a href="trace?seconds=1">execution trace</a>`)
	fmt.Fprintln(w, `<li><a href="cmdline">command line</a></ul>`)
}

// serveSymbols responds with the function name for each code address in the URL query. The addresses are separated by plus signs.
func serveSymbols(w http.ResponseWriter, r *http.Request) {
	fmt.Fprintln(w, "num_symbols: 1") // Any positive number tells pprof that symbols are available.
	for word := range strings.SplitSeq(r.URL.RawQuery, "+") {
		address, err := strconv.ParseUint(word, 0, 64)
		if f := runtime.FuncForPC(uintptr(address)); err == nil && f != nil {
			fmt.Fprintf(w, "%#x %s\n", address, f.Name())
		}
	}
}

// serveRecording streams a CPU profile or an execution trace for the requested time, or until the client disconnects.
func serveRecording(w http.ResponseWriter, r *http.Request, length time.Duration, start func(io.Writer) error, stop func()) {
	if requested, ok := requestedSeconds(r); ok {
		length = requested
	}
	extendWriteDeadline(w, r, length)
	w.Header().Set("Content-Type", "application/octet-stream")
	if err := start(w); err != nil {
		profileError(w, http.StatusInternalServerError, "cannot start recording: "+err.Error())
		return
	}
	defer stop()
	clock.Sleep(r.Context(), length)
}

// serveNamedProfile serves a profile of package runtime/pprof, such as heap or goroutine.
func serveNamedProfile(w http.ResponseWriter, r *http.Request, name string) {
	p := pprof.Lookup(name)
	if p == nil {
		profileError(w, http.StatusNotFound, fmt.Sprintf("no profile %q; %s lists the profiles", name, profilesRoute))
		return
	}
	debug := intParameter(r, "debug")
	if debug == 0 {
		w.Header().Set("Content-Type", "application/octet-stream")
	}
	if r.FormValue("seconds") == "" {
		if name == "heap" && intParameter(r, "gc") > 0 {
			runtime.GC()
		}
		_ = p.WriteTo(w, debug) // The write fails only if the client has disconnected.
		return
	}
	length, ok := requestedSeconds(r)
	if !ok || debug != 0 {
		profileError(w, http.StatusBadRequest, "seconds must be a positive number, and cannot be combined with debug")
		return
	}
	extendWriteDeadline(w, r, length)
	change, err := profileChange(r.Context(), p, length)
	if err != nil {
		profileError(w, http.StatusInternalServerError, fmt.Sprintf("cannot record profile %q: %v", name, err))
		return
	}
	_ = change.Write(w) // The write fails only if the client has disconnected.
}

// profileChange returns the difference between two samples of p that are taken the given time apart.
func profileChange(ctx context.Context, p *pprof.Profile, length time.Duration) (*profile.Profile, error) {
	before, err := sampleProfile(p)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	clock.Sleep(ctx, length)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	after, err := sampleProfile(p)
	if err != nil {
		return nil, err
	}
	before.Scale(-1)
	change, err := profile.Merge([]*profile.Profile{before, after})
	if err != nil {
		return nil, err
	}
	change.TimeNanos, change.DurationNanos = time.Now().UnixNano(), int64(time.Since(began))
	return change, nil
}

func sampleProfile(p *pprof.Profile) (*profile.Profile, error) {
	var encoded bytes.Buffer
	if err := p.WriteTo(&encoded, 0); err != nil {
		return nil, err
	}
	return profile.Parse(&encoded)
}

// intParameter returns a parameter of the request, or 0 if the parameter is absent or not a whole number.
func intParameter(r *http.Request, name string) int {
	n, err := strconv.Atoi(r.FormValue(name))
	if err != nil {
		return 0
	}
	return n
}

// requestedSeconds returns the parameter "seconds". ok is false unless it is a positive duration.
func requestedSeconds(r *http.Request) (length time.Duration, ok bool) {
	length, err := time.ParseDuration(r.FormValue("seconds") + "s")
	return length, err == nil && length > 0
}

// extendWriteDeadline keeps the write timeout of an application's own http.Server from cutting a recording short.
func extendWriteDeadline(w http.ResponseWriter, r *http.Request, by time.Duration) {
	if web, ok := r.Context().Value(http.ServerContextKey).(*http.Server); ok && web.WriteTimeout > 0 {
		// Best effort: a ResponseWriter that middleware has wrapped may not support deadlines.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(web.WriteTimeout + by))
	}
}

// profileError sends an error with the header that makes `go tool pprof` show the text to the user.
func profileError(w http.ResponseWriter, code int, text string) {
	w.Header().Set("X-Go-Pprof", "1")
	http.Error(w, text, code)
}
