package monitor_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// startCluster starts three servers with a key-value store.
func startCluster(t *testing.T) *servertest.Cluster {
	return servertest.Start(t, servertest.Options{Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
}

// withCluster runs a test in virtual time, with three servers that have executed ten commands.
func withCluster(t *testing.T, story func(t *testing.T, leader *server.Server, followers []*server.Server)) {
	bubble.Test(t, func(t *testing.T) {
		c := startCluster(t)
		for range 10 {
			_, err := c.Propose(t.Context(), kv.Put([]byte("key"), []byte("value")))
			require.NoError(t, err)
		}
		require.NoError(t, c.Settle(t.Context()))
		leads, err := c.Leader(t.Context())
		require.NoError(t, err)
		var followers []*server.Server
		for _, id := range c.IDs() {
			if id != leads {
				followers = append(followers, c.Server(id))
			}
		}
		story(t, c.Server(leads), followers)
	})
}

// metricLines returns the lines of a server's metrics in the Prometheus text format.
func metricLines(t *testing.T, s *server.Server) []string {
	text, err := monitor.Text(s)
	require.NoError(t, err)
	return strings.Split(string(text), "\n")
}

func TestLeaderAndFollowerReportTheirMetrics(t *testing.T) {
	withCluster(t, func(t *testing.T, leader *server.Server, followers []*server.Server) {
		leader.SetProblem("test", os.ErrDeadlineExceeded)
		leader.SetLifetime("tls.certificate", time.Hour)
		id := fmt.Sprint(leader.Status().Identity.Server)
		of := func(name, labels string) string { return name + `{` + strings.ReplaceAll(labels, "ID", id) + `}` }
		got := metricLines(t, leader)
		for _, want := range []string{
			of("oarlock_leader", `group="1",server="ID"`) + " 1",
			of("oarlock_commands_total", `group="1",server="ID"`) + " 10",
			of("oarlock_last_backup_timestamp_seconds", `group="1",server="ID"`) + " 0",
			of("oarlock_lifetime_seconds", `name="tls.certificate",server="ID"`) + " 3600",
			of("oarlock_troubles", `server="ID"`) + " 1",
			of("oarlock_members", `group="1",role="voter",server="ID"`) + " 3",
		} {
			require.Contains(t, got, want)
		}
		all := strings.Join(got, "\n")
		require.Equal(t, 2, strings.Count(all, "\noarlock_follower_lag_entries{"), all)
		require.NotContains(t, all, `oarlock_stage_seconds_count{server="`+id+`",stage="apply"} 0`)
		other := strings.Join(metricLines(t, followers[0]), "\n")
		require.NotContains(t, other, "oarlock_follower_lag_entries")
		require.Contains(t, other, "\noarlock_has_leader{")
	})
}

func TestServersShareARegistry(t *testing.T) {
	withCluster(t, func(t *testing.T, leader *server.Server, followers []*server.Server) {
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(monitor.Collector(leader), monitor.Collector(followers[0]), monitor.Collector(followers[1]))
		families, err := registry.Gather()
		require.NoError(t, err)
		problems, err := promlint.NewWithMetricFamilies(families).Lint()
		require.NoError(t, err)
		require.Empty(t, problems, "names as Prometheus wants them")
	})
}

func TestStatusJSONUsesReadableNames(t *testing.T) {
	withCluster(t, func(t *testing.T, leader *server.Server, _ []*server.Server) {
		leader.SetProblem("test", os.ErrDeadlineExceeded)
		text, err := monitor.JSON(leader.Status())
		require.NoError(t, err)
		var status struct {
			Identity struct{ Cluster string }
			Troubles []string
			Events   map[string]int
			Groups   []struct {
				Role    string
				Applied int
			}
		}
		require.NoError(t, json.NewDecoder(bytes.NewReader(text)).Decode(&status))
		require.Equal(t, leader.Status().Identity.Cluster.String(), status.Identity.Cluster)
		require.Equal(t, []string{os.ErrDeadlineExceeded.Error()}, status.Troubles)
		require.Equal(t, "leader", status.Groups[0].Role)
		require.GreaterOrEqual(t, status.Groups[0].Applied, 10)
		require.Contains(t, status.Events, "snapshot_fetch")
	})
}

func TestMetricsWithoutAHandlerShowOnlyACurrentVerdict(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startCluster(t)
		s := c.Server(1)
		require.Contains(t, metricLines(t, s), `oarlock_verdict{server="1"} 2`)
		time.Sleep(calmTime)
		require.Contains(t, metricLines(t, s), `oarlock_verdict{server="1"} 0`)
		require.NoError(t, c.Stop(1))
		require.Contains(t, metricLines(t, s), `oarlock_verdict{server="1"} 2`)
	})
}
