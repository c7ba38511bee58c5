package monitor

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// If the documented table differs from the metrics, this test prints the rows that the table should have.
func TestEveryMetricIsDocumented(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../docs/reference/metrics.md")
	require.NoError(t, err)
	var rows strings.Builder
	for _, m := range metrics {
		name := m.name
		if len(m.labels) > 0 && !(len(m.labels) == 1 && m.labels[0] == "group") {
			var labels []string
			for _, l := range m.labels {
				if l != "group" {
					labels = append(labels, l)
				}
			}
			name += "{" + strings.Join(labels, ", ") + "}"
		}
		fmt.Fprintf(&rows, "| `%s` | %s |\n", name, strings.TrimSuffix(m.help, "."))
	}
	if !strings.Contains(string(page), rows.String()) {
		t.Errorf("the table in docs/reference/metrics.md should be:\n%s", rows.String())
	}
	known := make(map[string]bool)
	for _, m := range metrics {
		known[m.name] = true
	}
	for _, path := range []string{"../docs/reference/metrics.md", "../docs/operate/monitoring.md", "../deploy/prometheus/alerts.yml", "../deploy/grafana/oarlock.json"} {
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		names := regexp.MustCompile(`\boarlock_[a-z_]+`).FindAllString(string(content), -1)
		require.NotEmpty(t, names)
		for _, name := range names {
			histogram := regexp.MustCompile(`_(bucket|sum|count)$`).ReplaceAllString(name, "")
			require.True(t, known[name] || known[histogram], "%s: %s does not exist", path, name)
		}
	}
}
