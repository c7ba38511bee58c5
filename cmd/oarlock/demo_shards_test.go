package main

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestDemoSpreadsShardsOverServersThatComeAndGo(t *testing.T) {
	t.Parallel()
	skipIfShort(t)
	out := oarlock(t, "demo", "shards", "--count", "20", "--keys", "200", "--writers", "2", "--dir", t.TempDir()).succeeds(t)
	require.Regexp(t, `(?s)(20 replicas, leads [67]\n.*){3}(12 replicas, leads \d\n.*){10}(15 replicas, leads \d\n.*){4}`, out)
	require.Regexp(t, `read back [\d,]+ acknowledged keys: 0 missing or wrong`, out)
	require.NotContains(t, out, "\x1b[", "colours are for terminals")
}

func TestDemoMeasuresUnevenShares(t *testing.T) {
	t.Parallel()
	replicas, leaders := unevenness([]serverShare{{replicas: 8, leaders: 3}, {replicas: 8, leaders: 3}, {replicas: 7, leaders: 2}, {replicas: 7, leaders: 2}}, 10)
	require.Zero(t, replicas+leaders)
	replicas, leaders = unevenness([]serverShare{{replicas: 90, leaders: 30}, {replicas: 70, leaders: 30}, {replicas: 70, leaders: 30}, {replicas: 70, leaders: 10}}, 100)
	require.InDelta(t, 0.2, replicas, 1e-9)
	require.InDelta(t, 0.6, leaders, 1e-9)
}

func TestDemoOfShardsDetectsAWriteThatWasExecutedTwice(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	s := startInProcessServer(t)
	d := &shardsDemo{demo: &demo{view: &demoView{w: &out, began: time.Now()}}}
	d.load = startLoad(t.Context(), s.client, 1, d.view)
	defer d.load.stop()
	require.NoError(t, d.load.waitFor(t.Context(), 3))
	propose(t, s, kv.Append(demoKey(2), demoValue(2)))
	requireLost(t, d.verifyShards(t.Context()), "1 acknowledged keys are missing or wrong")
}
