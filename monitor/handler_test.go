package monitor_test

import (
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// sendRequest passes one request directly to a handler, and returns the response.
func sendRequest(h http.Handler, method, path string) (code int, body string) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(method, path, nil))
	return w.Code, w.Body.String()
}

func TestValidRoutesAnswerAndInvalidRequestsAreRefused(t *testing.T) {
	withCluster(t, func(t *testing.T, leader *server.Server, _ []*server.Server) {
		h := monitor.Handler(leader, monitor.Options{})
		for _, c := range []struct {
			method, path string
			code         int
			says         string
		}{
			{"GET", "/", 200, "<!doctype html>"},
			{"GET", "/page.js", 200, "showVerdict"},
			{"GET", "/plot.js", 200, "class Plot"},
			{"GET", "/page.css", 200, "prefers-color-scheme"},
			{"GET", "/icon.svg", 200, "<svg"},
			{"GET", "/metrics", 200, "oarlock_leader{"},
			{"GET", "/metrics", 200, "go_goroutines"},
			{"GET", "/status", 200, `"role":"leader"`},
			{"GET", "/status", 200, `"problems":[]`},
			{"GET", "/events", 200, "["},
			{"GET", "/verdict", 200, `"level":"ok"`},
			{"GET", "/samples?group=one", 400, "use /samples?group=ID"},
			{"GET", "/samples?group=1&after=noon", 400, "noon"},
			{"HEAD", "/livez", 200, ""},
			{"GET", "/readyz", 200, "ok"},
			{"POST", "/status", 405, "read-only"},
			{"DELETE", "/", 405, "read-only"},
			{"GET", "/nothing/../here", 307, ""},
			{"GET", "/%00%ff", 404, "the pages are /, /metrics"},
			{"GET", "/debug/pprof/heap", 403, "metrics.profiles = true"},
		} {
			code, body := sendRequest(h, c.method, c.path)
			require.Equal(t, c.code, code, "%s %s: %s", c.method, c.path, body)
			require.Contains(t, body, c.says, "%s %s", c.method, c.path)
		}
		code, body := sendRequest(monitor.Handler(leader, monitor.Options{Profiles: true}), "GET", "/debug/pprof/goroutine?debug=1")
		require.Equal(t, 200, code)
		require.Contains(t, body, "goroutine profile")
	})
}

func TestPageLoadsNothingFromOtherHosts(t *testing.T) {
	withCluster(t, func(t *testing.T, leader *server.Server, _ []*server.Server) {
		h := monitor.Handler(leader, monitor.Options{})
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		require.Contains(t, w.Header().Get("Content-Security-Policy"), "default-src 'none'; script-src 'self'")
		for _, path := range []string{"/", "/page.js", "/dom.js", "/plot.js", "/shards.js", "/application.js", "/page.css"} {
			_, body := sendRequest(h, "GET", path)
			// This is an XML namespace, which browsers do not load.
			body = strings.ReplaceAll(body, "http://www.w3.org/2000/svg", "")
			require.NotContains(t, body, "://", path)
			require.NotContains(t, body, "innerHTML", path)
		}
	})
}

// An isolated server has applied every entry that it knows of, so it cannot tell by itself that it is behind.
func TestIsolatedServerIsLiveButNotReady(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startCluster(t)
		leader, err := c.Leader(t.Context())
		require.NoError(t, err)
		away := leader%3 + 1
		h := monitor.Handler(c.Server(away), monitor.Options{})
		require.NoError(t, c.Settle(t.Context()))
		code, body := sendRequest(h, "GET", "/readyz")
		require.Equal(t, 200, code, body)
		c.Isolate(away)
		_, err = c.Propose(t.Context(), kv.Put([]byte("key"), []byte("value")))
		require.NoError(t, err)
		code, body = sendRequest(h, "GET", "/readyz")
		require.Equal(t, 503, code)
		require.Contains(t, body, "not ready: ")
		code, _ = sendRequest(h, "GET", "/livez")
		require.Equal(t, 200, code, "starting it again would not help")
		c.Heal()
		require.NoError(t, c.Settle(t.Context()))
		code, body = sendRequest(h, "GET", "/readyz")
		require.Equal(t, 200, code, body)
		require.NoError(t, c.Stop(away))
		for _, path := range []string{"/readyz", "/livez"} {
			code, _ = sendRequest(h, "GET", path)
			require.Equal(t, 503, code, path)
		}
	})
}

func TestPortWithoutAHostBindsToLoopback(t *testing.T) {
	t.Parallel()
	for setting, want := range map[string]string{
		"7190": "127.0.0.1:7190", ":7190": "127.0.0.1:7190", "0.0.0.0:7190": "0.0.0.0:7190", "[::1]:7190": "[::1]:7190", "host:7190": "host:7190",
	} {
		got, err := monitor.Address(setting)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for _, wrong := range []string{"", ":", "host", "70000", "1.2.3.4", "::1", "a:b:c", "-1", "host:"} {
		_, err := monitor.Address(wrong)
		require.Error(t, err, wrong)
	}
}

// servedSignal is a log writer whose channel is closed when the port logs that it serves metrics.
type servedSignal chan struct{}

func (s servedSignal) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "metrics are served") {
		close(s)
	}
	return len(line), nil
}

func TestPortInUseIsReportedAndRetried(t *testing.T) {
	withCluster(t, func(t *testing.T, leader *server.Server, _ []*server.Server) {
		taken := testcluster.Listen(t)
		address := taken.Addr().String()
		open := make(servedSignal)
		port, err := monitor.OpenPort(leader, address, http.NotFoundHandler(), slog.New(slog.NewTextHandler(open, nil)))
		require.NoError(t, err, "the server runs without")
		require.Nil(t, port.Addr())
		problem := strings.Join(leader.Status().Troubles, "\n")
		require.Contains(t, problem, address)
		require.Contains(t, problem, "free the port, or change metrics.listen")
		require.NoError(t, taken.Close())
		<-open
		require.Equal(t, address, port.Addr().String())
		require.Empty(t, leader.Status().Troubles)
		require.NoError(t, port.Close())
		again, err := net.Listen("tcp", address)
		require.NoError(t, err, "Close frees the port")
		require.NoError(t, again.Close())
	})
}
