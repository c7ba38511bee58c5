package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestServersMayDifferInWhereTheyKeepKeys(t *testing.T) {
	c := Default()
	require.NotContains(t, c.sharedSettings(), "kv.storage")
	c.KV.Storage = KVDisk
	require.Equal(t, "set", c.sharedSettings()["kv.storage"])
}

func TestServerGetsOnlyTheLimitsThatAreStated(t *testing.T) {
	c, err := Generate(1, "data", 4501)
	require.NoError(t, err)
	require.Zero(t, c.ServerOptions(c.Members[0], nil).Group.Limits)
	require.NoError(t, c.Set("limits.result_bytes_max", "2 MiB")) // the default
	c.Limits.SessionsMax = 5
	var file strings.Builder
	require.NoError(t, c.Encode(&file))
	written, err := Parse("cluster.toml", []byte(file.String()))
	require.NoError(t, err)
	for _, c := range []*Config{c, written} {
		require.Equal(t, raft.GroupLimits{SessionsMax: 5, ResultBytesMax: 2 << 20}, c.ServerOptions(c.Members[0], nil).Group.Limits)
	}
}
