package join

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

func TestJoinWritesTheTLSSettingsIntoANewConfig(t *testing.T) {
	s := testcluster.NewAuthority(t)
	members := func(address string) *config.Config {
		conf := config.Default()
		conf.Cluster = raft.ClusterID{1}
		conf.Members = []config.Member{{ID: 1, Address: address, Data: "1"}, {ID: 2, Address: "10.0.0.2:7101", Data: "2"}}
		return conf
	}
	path := filepath.Join(s.Dir, "cluster.toml")

	conf := members("10.0.0.1:7101")
	require.NoError(t, (&Request{Path: path}).applyTLS(conf, conf.Members[1]))
	require.False(t, conf.Insecure, "nobody has said that the network may read everything")
	require.ErrorContains(t, checkProtection(conf, conf.Members[1]), "other machines can reach")
	require.NoError(t, (&Request{Path: path, Insecure: true}).applyTLS(conf, conf.Members[1]))
	require.True(t, conf.Insecure)
	require.NoError(t, checkProtection(conf, conf.Members[1]))

	conf = members("10.0.0.1:7101")
	s.Issue("two", config.ServerURI(conf.Cluster))
	t.Chdir(s.Dir)
	names := config.TLS{Certificate: "two.crt", Key: "two.key", Authorities: "ca.crt"}
	require.NoError(t, (&Request{Path: filepath.Join(s.Dir, "cluster.toml"), ServerTLS: names}).applyTLS(conf, conf.Members[1]))
	require.False(t, conf.Insecure)
	require.Equal(t, names, conf.TLS, "names begin at the file's folder")
	require.NoError(t, (&Request{Path: filepath.Join("..", "cluster.toml"), ServerTLS: names}).applyTLS(conf, conf.Members[1]))
	require.Equal(t, filepath.Join(filepath.Base(s.Dir), "two.crt"), conf.TLS.Certificate)
	outside, err := relativeToConfig(filepath.Join(t.TempDir(), "cluster.toml"), "two.crt")
	require.NoError(t, err)
	require.True(t, filepath.IsAbs(outside))
}
