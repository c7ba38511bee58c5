package health

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVerdictPromisesNoMoreThanTheShardsSurvive(t *testing.T) {
	t.Parallel()
	five := Verdict{Text: "survives 2 failures", Groups: []GroupVerdict{{Tolerates: 2}}}
	four := Verdict{Level: LevelDegraded, Text: "survives one more failure", Groups: []GroupVerdict{{Tolerates: 1}}}
	require.Equal(t, five, five.WithShards(ShardCounts{}))
	require.Equal(t, five, five.WithShards(ShardCounts{Active: 8, members: 5}))
	require.Equal(t, "survives 2 failures, but a shard survives 1", five.WithShards(ShardCounts{Active: 8, members: 3}).Text)
	require.Equal(t, "3 of 8 shards have a replica that is down or has a defect", four.WithShards(ShardCounts{Active: 8, Degraded: 3, members: 3}).Text)
	require.Equal(t, LevelDown, four.WithShards(ShardCounts{Active: 8, Stopped: 1, members: 3}).Level)
}
