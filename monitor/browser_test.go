package monitor_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/monitor"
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

func TestPageShowsTheClusterAndEscapesHTML(t *testing.T) {
	t.Parallel()
	chromium := findChromium(t)
	c := startCluster(t)
	leader, err := c.Leader(t.Context())
	require.NoError(t, err)
	h := monitor.Handler(c.Server(leader), monitor.Options{})
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/status" {
			h.ServeHTTP(w, r)
			return
		}
		// The in-memory network rejects such an address, so the test inserts it into the status.
		_, err := c.Propose(r.Context(), kv.Put([]byte("key"), []byte("value")))
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		_, body := sendRequest(h, "GET", "/status")
		_, _ = w.Write([]byte(strings.ReplaceAll(body, `"memnet:2"`, `"`+maliciousAddress+`"`)))
	}))
	defer web.Close()
	document := renderPage(t, chromium, web.URL)
	require.NotContains(t, document, "owned</title>")
	require.NotContains(t, document, "<img")
	require.Contains(t, document, "&lt;script&gt;document.title='owned'&lt;/script&gt;", "the address is there to read")
	require.Contains(t, document, "<title>Server ", "the script of the page itself runs")
	require.Contains(t, document, "No problems on this server.")
	require.Contains(t, document, "memnet:3")
	require.Contains(t, document, "replication</span>", "the plots are drawn")
	require.Regexp(t, `<path class="s2" d="M[^"]*L`, document, "with a line")
}
