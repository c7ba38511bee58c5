package config

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// httpGet returns the body of a web page.
func httpGet(t *testing.T, address string) string {
	response, err := http.Get(address)
	require.NoError(t, err)
	defer response.Body.Close() //nolint:errcheck // The body was only read.
	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return string(body)
}

func TestServersServeMetricsOnTheConfiguredPort(t *testing.T) {
	t.Parallel()
	c := newTestConfig(t, 1)
	c.Log.Kind = LogMemory
	ca := testcluster.NewAuthority(t)
	c.TLS = ca.Issue("one", ServerURI(c.Cluster))
	c.Members[0].ClientAddress = testcluster.Address(t)
	c.Metrics.Listen = testcluster.Address(t)
	require.NoError(t, c.Validate())
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	web := "http://" + c.Metrics.Listen
	s.CheckCertificates()
	text := httpGet(t, web+"/metrics")
	require.Contains(t, text, "\noarlock_info{")
	require.Contains(t, text, `oarlock_expiry_timestamp_seconds{name="tls.certificate",server="1"}`)
	require.Contains(t, httpGet(t, web+"/debug/pprof/heap"), "metrics.profiles = true")
	require.NoError(t, s.Close())
	_, err = http.Get(web)
	require.ErrorContains(t, err, "refused", "the port is free again")
}

func TestTakenMonitoringPortDoesNotStopAServer(t *testing.T) {
	t.Parallel()
	c := newTestConfig(t, 2)
	c.Log.Kind = LogMemory
	c.Metrics.Listen = testcluster.Address(t) // Both servers get the same port.
	all, _ := startCluster(t, c)
	require.Empty(t, all[0].Status().Troubles)
	problems := strings.Join(all[1].Status().Troubles, "\n")
	require.Contains(t, problems, "metrics are not served: listen tcp "+c.Metrics.Listen)
}

func TestInvalidMetricsSettingsAreReported(t *testing.T) {
	t.Parallel()
	for _, m := range []struct{ key, value, says string }{
		{"metrics.listen", "everywhere", `metrics.listen: for member 1: "everywhere" is not a port`},
		{"metrics.listen", "7101", `"127.0.0.1:7101" is already used by member.1.address`},
		{"metrics.listen", "719{id}{id}{id}", `for member 1: "719111" is not a port`},
		{"logging.format", "jsn", `unknown format "jsn"; did you mean "json"?`},
		{"logging.levels", "raft=loud", `"loud" is not a level`},
	} {
		c, err := Generate(3, "data", 7101)
		require.NoError(t, err)
		require.NoError(t, c.Set(m.key, m.value))
		require.ErrorContains(t, c.Validate(), m.says)
	}
	c, err := Generate(3, "data", 7101)
	require.NoError(t, err)
	require.NoError(t, c.Set("metrics.listen", "719{id}"))
	require.NoError(t, c.Validate())
	address, err := c.metricsAddress(c.Members[2])
	require.NoError(t, err)
	require.Equal(t, "127.0.0.1:7193", address)
}

func TestEmbeddedServerNotesThatItIgnoresTheLoggingTable(t *testing.T) {
	t.Parallel()
	c := newTestConfig(t, 1)
	c.Log.Kind, c.Logging.Levels = LogMemory, "raft=debug,info"
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	testcluster.Wait(t, "the status has the note", func() bool {
		return strings.Contains(strings.Join(s.Status().Notes, "\n"), "logging.levels affects only the oarlock command")
	})
	require.Empty(t, s.Status().Troubles)
}
