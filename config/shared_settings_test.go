package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestServersMayDifferInWhereTheyKeepKeys(t *testing.T) {
	c := Default()
	require.NotContains(t, c.sharedSettings(), "kv.storage")
	c.KV.Storage = KVDisk
	require.Equal(t, "set", c.sharedSettings()["kv.storage"])
}
