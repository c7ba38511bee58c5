package monitor_test

import (
	"context"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// findChromium returns the path of a Chromium executable, or skips the test.
func findChromium(t *testing.T) string {
	for _, name := range []string{os.Getenv("CHROMIUM"), "chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); name != "" && err == nil {
			return path
		}
	}
	t.Skip("no Chromium in PATH; install it (Debian: apt install chromium), or set CHROMIUM to its path")
	return ""
}

// renderPage loads a page, runs its scripts for ten seconds of virtual time, and returns the resulting document.
func renderPage(t *testing.T, chromium, address string) string {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	arguments := []string{
		"--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update",
		"--disable-sync", "--user-data-dir=" + t.TempDir(), "--virtual-time-budget=10000", "--dump-dom", address,
	}
	if os.Geteuid() == 0 { // Chromium does not start as root otherwise
		arguments = append([]string{"--no-sandbox"}, arguments...)
	}
	var errors strings.Builder
	c := exec.CommandContext(ctx, chromium, arguments...)
	c.Stderr = &errors
	document, err := c.Output()
	require.NoError(t, err, errors.String())
	return string(document)
}

// maliciousAddress is a member address that attempts cross-site scripting.
const maliciousAddress = "<script>document.title='owned'</script><img src=x onerror=document.title='owned'>:1"

// recordResponses returns what server 1 answers on the page's routes, one minute after server 3 has crashed.
func recordResponses(t *testing.T) (responses map[string]*httptest.ResponseRecorder) {
	bubble.Test(t, func(t *testing.T) {
		c := startCluster(t)
		require.NoError(t, c.Settle(t.Context()))
		h := monitor.Handler(c.Server(1), monitor.Options{})
		time.Sleep(calmTime)
		require.NoError(t, c.Crash(3))
		for range 60 {
			_, err := c.Propose(t.Context(), kv.Put([]byte("key"), []byte("value")))
			require.NoError(t, err)
			time.Sleep(time.Second)
		}
		responses = make(map[string]*httptest.ResponseRecorder)
		for _, path := range []string{"/", "/page.js", "/plot.js", "/shards.js", "/application.js", "/page.css", "/verdict", "/status", "/events", "/samples"} {
			responses[path] = httptest.NewRecorder()
			h.ServeHTTP(responses[path], httptest.NewRequest("GET", path+"?group=1&brief", nil))
		}
	})
	return responses
}

func TestPageShowsTheClusterAndEscapesHTML(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	chromium := findChromium(t)
	responses := recordResponses(t)
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/application" { // The key-value store has no commands and tables to show.
			_, _ = w.Write([]byte(`{"commands": [{"name": "put", "kind": "", "executed": 3, "refused": 1, "nanos": 8000}], "tables": []}`))
			return
		}
		recorded := responses[r.URL.Path]
		if recorded == nil || r.FormValue("after") != "" {
			_, _ = w.Write([]byte("[]"))
			return
		}
		maps.Copy(w.Header(), recorded.Header())
		// The in-memory network rejects such an address, so the test inserts it into the response.
		_, _ = w.Write([]byte(strings.ReplaceAll(recorded.Body.String(), `"memnet:2"`, `"`+maliciousAddress+`"`)))
	}))
	defer web.Close()
	document := renderPage(t, chromium, web.URL)
	require.NotContains(t, document, "owned</title>")
	require.NotContains(t, document, "<img")
	require.Contains(t, document, "&lt;script&gt;document.title='owned'&lt;/script&gt;", "the address is there to read")
	require.Contains(t, document, "<title>Server 1<", "the script of the page itself runs")
	require.Contains(t, document, `<section id="health" class="degraded">`)
	require.Contains(t, document, ">2 of 3 servers up; one more failure stops the cluster<")
	require.Contains(t, document, ">No backup is recorded.<")
	require.Contains(t, document, `<td>put</td><td class="number">3</td><td class="number">1</td><td class="number">2 µs</td>`)
	require.Contains(t, document, `<span class="bad-text">Server 3 is silent: `, "as an event")
	require.Contains(t, document, "<td>memnet:3</td><td>"+server.Version()+"</td>", "its last version is remembered")
	require.Regexp(t, `id="p99"><svg[^>]*>(<[^p][^<]*)*<path class="s0"[^<]*</path><path class="s1" d="M[^"]*L`, document, "the past is plotted")
}
