package main

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
)

func TestJoinAcceptsAClientCertificateWithAnExistingConfig(t *testing.T) {
	t.Parallel()
	port := testPorts(t, 3)
	at := func(n int) string { return fmt.Sprintf("127.0.0.1:%d", port+n) }
	s := newSigner(t)
	c := newTestCluster(t, 1, func(conf *config.Config) {
		conf.TLS, conf.Members[0].ClientAddress = s.sign("server", config.ServerURI(conf.Cluster)), at(0)
	})
	client := s.sign("client", "")
	join := []string{
		"join", c.path, "2", "--address", at(1), "--client-address", at(2),
		"--tls-certificate", client.Certificate, "--tls-key", client.Key, "--tls-authorities", client.Authorities,
	}
	oarlock(t, append(join, "--server-certificate", client.Certificate)...).
		fails(t, exitUsage, "exists and specifies", "not the file given with --server-certificate")
	oarlock(t, join...).succeeds(t)
	c.reloadConfig()
	require.Equal(t, config.TLS(s.Files("server")), c.conf.TLS)
}
