//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// gauge is one series of a metric.
type gauge struct {
	labels map[string]string
	value  float64
}

// scrape returns the gauges and counters of a server by their names.
func (w *world) scrape(s *server) (map[string][]gauge, error) {
	gauges := map[string][]gauge{}
	return gauges, w.asClient(w.callMax(), func(ctx context.Context) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://%v:%d/metrics", s.machine.IP, metricsPort), nil)
		w.own(err)
		response, err := (&http.Transport{DisableKeepAlives: true, DisableCompression: true}).RoundTrip(request)
		if err != nil {
			return err
		}
		parser := expfmt.NewTextParser(model.UTF8Validation)
		families, err := parser.TextToMetricFamilies(response.Body)
		for name, family := range families {
			for _, m := range family.GetMetric() {
				g := gauge{map[string]string{}, m.GetGauge().GetValue() + m.GetCounter().GetValue()}
				for _, label := range m.GetLabel() {
					g.labels[label.GetName()] = label.GetValue()
				}
				gauges[name] = append(gauges[name], g)
			}
		}
		return errors.Join(err, response.Body.Close())
	})
}

// alarmGauges are the gauges that trigger an alert in deploy/prometheus/alerts.yml. A series does so if it is not 0, and
// its "state" label is missing or in alarmStates.
var (
	alarmGauges = []string{
		"stopped", "differences", "quarantined", "read_only", "disk_low", "disk_full", "storage_hung", "troubles", "shards", "shard_replicas",
		"verdict",
	}
	alarmStates = []string{"", "unavailable", "no_leader", "problem", "stopped"}
)

// alarms scrapes the servers, and returns the conditions that would trigger an alert in deploy/prometheus/alerts.yml.
func (w *world) alarms(servers []*server) (reasons []string) {
	led := map[string]bool{}
	for _, s := range servers {
		gauges, err := w.scrape(s)
		if err != nil {
			reasons = append(reasons, fmt.Sprintf("server %v: %v", s, err))
		}
		for _, name := range alarmGauges {
			for _, m := range gauges["oarlock_"+name] {
				if m.value != 0 && slices.Contains(alarmStates, m.labels["state"]) {
					reasons = append(reasons, fmt.Sprintf("server %v: %s %s", s, name, m.labels["state"]))
				}
			}
		}
		for _, m := range gauges["oarlock_archive_due_timestamp_seconds"] {
			if m.value < float64(w.Time(w.Elapsed()).Unix()) {
				reasons = append(reasons, fmt.Sprintf("server %v: the archive is behind", s))
			}
		}
		for _, m := range gauges["oarlock_leader"] {
			group := m.labels["group"]
			led[group] = led[group] || m.value != 0
		}
	}
	for group, hasLeader := range led {
		if !hasLeader {
			reasons = append(reasons, "no leader in group "+group)
		}
	}
	return reasons
}

// The two worst values of the metric oarlock_verdict.
const verdictUnknown, verdictDown = 2.0, 3.0

// gaugeValues returns all series of a gauge, which must exist.
func (w *world) gaugeValues(servers []*server, name string) (values []float64) {
	for _, s := range servers {
		gauges, err := w.scrape(s)
		w.require(err, ruleProgress, "a scrape")
		for _, m := range gauges[name] {
			values = append(values, m.value)
		}
	}
	if len(values) == 0 {
		w.fail(ruleTruth, "a metric is missing", name)
	}
	return values
}

// lastGoodBackup reads the time of the cluster's last good backup from the metrics.
func (w *world) lastGoodBackup() moment {
	oldest := slices.Min(w.gaugeValues(w.cluster.servers, "oarlock_oldest_backup_timestamp_seconds"))
	return time.Unix(int64(oldest), 0).Sub(w.Time(0))
}
