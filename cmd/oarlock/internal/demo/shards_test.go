package demo

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestDemoMeasuresUnevenShares(t *testing.T) {
	t.Parallel()
	replicas, leaders := unevenness([]serverShare{{replicas: 8, leaders: 3}, {replicas: 8, leaders: 3}, {replicas: 7, leaders: 2}, {replicas: 7, leaders: 2}}, 10)
	require.Zero(t, replicas+leaders)
	replicas, leaders = unevenness([]serverShare{{replicas: 90, leaders: 30}, {replicas: 70, leaders: 30}, {replicas: 70, leaders: 30}, {replicas: 70, leaders: 10}}, 100)
	require.InDelta(t, 0.2, replicas, 1e-9)
	require.InDelta(t, 0.56, leaders, 1e-9)
	_, leaders = unevenness([]serverShare{{leaders: 5}, {leaders: 4}, {leaders: 3}}, 12)
	require.Zero(t, leaders)
}

func TestDemoOfShardsDetectsAWriteThatWasExecutedTwice(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	s := startInProcessServer(t)
	d := &shardsDemo{demo: &demo{view: &view{w: &out, began: time.Now()}}}
	d.load = startLoad(t.Context(), s.client, 1, d.view)
	defer d.load.Stop()
	require.NoError(t, d.load.WaitFor(t.Context(), 3))
	propose(t, s, kv.Append(demoKey(2), demoValue(2)))
	requireLost(t, d.verifyShards(t.Context()), "1 acknowledged keys are missing or wrong")
}
