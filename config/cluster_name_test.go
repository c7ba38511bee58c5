package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClusterIDTakesANameButNoMistypedID(t *testing.T) {
	c := Default()
	require.NoError(t, c.Set("cluster.id", "shop"))
	const id = "121a73a4-0d9a-0de8-e499-8e4b0edafa7d"
	require.Equal(t, id, c.Cluster.String())
	for _, mistyped := range []string{"", id[1:], id + "0", id[:17] + "o" + id[18:]} {
		require.Error(t, c.Set("cluster.id", mistyped), mistyped)
	}
}
