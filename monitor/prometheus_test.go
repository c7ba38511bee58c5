package monitor_test

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// startPrometheus starts a Prometheus server that scrapes the targets as the manual says, and evaluates the alerts in deploy/.
// Each target has labels with the names of oarlock's. It returns the server's address.
func startPrometheus(t *testing.T, targets []string) string {
	command, err := exec.LookPath("prometheus")
	if err != nil {
		t.Skip("no prometheus in PATH; install it (Debian: apt install prometheus)")
	}
	alerts, err := filepath.Abs("../deploy/prometheus/alerts.yml")
	require.NoError(t, err)
	dir := t.TempDir()
	config := filepath.Join(dir, "prometheus.yml")
	manual, err := os.ReadFile("../docs/operate/monitoring.md")
	require.NoError(t, err)
	job := regexp.MustCompile(`(?s)scrape_configs:.*?static_configs:\n`).Find(manual)
	text := fmt.Appendf(nil, "global: {scrape_interval: 200ms, scrape_timeout: 200ms, evaluation_interval: 200ms}\nrule_files: [%q]\n%s", alerts, job)
	for i, target := range targets {
		text = fmt.Appendf(text, "      - {targets: [%q], labels: {group: own%d, server: own, stage: own}}\n", target, i)
	}
	require.NoError(t, os.WriteFile(config, text, 0o600))
	address := testcluster.Address(t)
	var log strings.Builder
	c := exec.Command(command, "--config.file="+config, "--web.listen-address="+address, "--storage.tsdb.path="+filepath.Join(dir, "data"))
	c.Stdout, c.Stderr = &log, &log
	require.NoError(t, c.Start())
	t.Cleanup(func() {
		_ = c.Process.Kill()
		_ = c.Wait() // Wait reports the kill as an error.
		if t.Failed() {
			t.Log(log.String())
		}
	})
	return address
}

// queryPrometheus runs a query and returns the first value of its result.
func queryPrometheus(address, query string) (string, error) {
	response, err := http.Get("http://" + address + "/api/v1/query?query=" + url.QueryEscape(query))
	if err != nil {
		return "", err
	}
	defer response.Body.Close() //nolint:errcheck // The body has been read.
	var body struct {
		Data struct {
			Result []struct{ Value [2]any }
		}
	}
	if err := json.NewDecoder(response.Body).Decode(&body); err != nil {
		return "", err
	}
	if len(body.Data.Result) == 0 {
		return "", fmt.Errorf("%s has no result", query)
	}
	return fmt.Sprint(body.Data.Result[0].Value[1]), nil
}

// Server 1 is dead, server 2 is a deposed leader that has not noticed it yet, and server 3 leads.
func TestLeaderTileShowsOnlyThePresentLeader(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	content, err := os.ReadFile("../deploy/grafana/oarlock.json")
	require.NoError(t, err)
	var dashboard struct {
		Panels []struct {
			Title, Type string
			Targets     []struct {
				Expr    string
				Instant bool
			}
		}
	}
	require.NoError(t, json.Unmarshal(content, &dashboard))
	query := ""
	for _, p := range dashboard.Panels {
		require.Equal(t, p.Type == "stat", p.Targets[0].Instant, "%s: a tile with a range query also shows series that have ended", p.Title)
		if p.Title == "Leader" {
			query = strings.NewReplacer("$job", "a", "$namespace", "", "$group", ".*").Replace(p.Targets[0].Expr)
		}
	}
	command, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("no promtool in PATH; install it (Debian: apt install prometheus)")
	}
	var series []string
	for i, values := range [][2]string{{"1 stale", "1 stale"}, {"0 1 1", "1 2 2"}, {"0 0 1", "1 2 3"}} {
		for k, name := range []string{"oarlock_leader", "oarlock_term"} {
			series = append(series, fmt.Sprintf(`{series: '%s{job="a", group="1", server="%d"}', values: %s}`, name, i+1, values[k]))
		}
	}
	file := filepath.Join(t.TempDir(), "test.yml")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `tests: [{interval: 1m, input_series: [%s], promql_expr_test: [`+
		`{expr: %q, eval_time: 2m, exp_samples: [{labels: 'oarlock_leader{job="a", group="1", server="3"}', value: 1}]}]}]`,
		strings.Join(series, ", "), query), 0o600))
	output, err := exec.CommandContext(t.Context(), command, "test", "rules", file).CombinedOutput()
	require.NoError(t, err, "%s", output)
}

func TestEveryAlertJudgesEachNamespaceByItself(t *testing.T) {
	rules, err := os.ReadFile("../deploy/prometheus/alerts.yml")
	require.NoError(t, err)
	groupings := regexp.MustCompile(`\b(by|on) \([^)]*\)`).FindAllString(string(rules), -1)
	require.NotEmpty(t, groupings)
	for _, grouping := range groupings {
		require.Contains(t, grouping, "(job, namespace")
	}
}

func TestDashboardShowsOneClusterAtATime(t *testing.T) {
	dashboard, err := os.ReadFile("../deploy/grafana/oarlock.json")
	require.NoError(t, err)
	queries := regexp.MustCompile(`"expr": ".*`).FindAllString(string(dashboard), -1)
	require.NotEmpty(t, queries)
	for _, query := range queries {
		require.Contains(t, query, `{job=\"$job\", namespace=\"$namespace\"`)
		require.NotRegexp(t, `\b(by|on) \(job(\)|, [^n])`, query, "matches the series of another namespace")
	}
}

func TestEveryShippedScrapeJobKeepsTheLabels(t *testing.T) {
	job, keeps := regexp.MustCompile(`job_name:|kind: (Pod|Service)Monitor`), regexp.MustCompile(`(?m)^[ -]*honor(_l|L)abels: true`)
	jobs := 0
	for _, root := range []string{"../README.md", "../deploy", "../docs", "../examples"} {
		require.NoError(t, filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !slices.Contains([]string{".md", ".yml", ".yaml"}, filepath.Ext(path)) {
				return err
			}
			content, err := os.ReadFile(path)
			found := len(job.FindAll(content, -1))
			assert.Len(t, keeps.FindAll(content, -1), found, path)
			jobs += found
			return err
		}))
	}
	require.Positive(t, jobs)
}

func TestPrometheusScrapesACluster(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startCluster(t)
	var targets []string
	for _, id := range c.IDs() {
		web := httptest.NewServer(monitor.Handler(c.Server(id), monitor.Options{}))
		defer web.Close()
		targets = append(targets, web.Listener.Addr().String())
	}
	address := startPrometheus(t, targets)
	_, err := c.Propose(t.Context(), kv.Put([]byte("key"), []byte("value")))
	require.NoError(t, err)
	for query, want := range map[string]string{
		`sum(up{job="oarlock"})`:                                   "3",
		`sum(oarlock_leader)`:                                      "1",
		`min(max by (job, group) (oarlock_leader))`:                "1",
		`count(count by (server) (oarlock_leader))`:                "3",
		`sum(oarlock_commands_total)`:                              "3",
		`count(oarlock_follower_lag_entries)`:                      "2",
		`sum(oarlock_stage_seconds_count{stage="apply"}) > bool 0`: "1",
	} {
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			got, err := queryPrometheus(address, query)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}, time.Minute, 50*time.Millisecond, query)
	}
	firing, err := queryPrometheus(address, `count(ALERTS{alertstate="firing"}) or vector(0)`)
	require.NoError(t, err)
	require.Equal(t, "0", firing, "nothing is wrong")
}
