package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
)

func TestJoinAcceptsAClientCertificateWithAnExistingConfig(t *testing.T) {
	slowtest.Mark(t)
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
	oarlock(t, append([]string{"member", "add", c.path, "2"}, clientFlags(client)...)...).
		fails(t, exitUsage, "list it in the file, with its client_address")
	require.Contains(t, oarlock(t, join...).succeeds(t), "first copy its [[member]] table from "+c.path)
	c.reloadConfig()
	require.Equal(t, config.TLS(s.Files("server")), c.conf.TLS)
}

func TestJoinTakesOverTheSharedSettingsWhichAReaderCannotSee(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	port, s := testPorts(t, 4), newSigner(t)
	at := func(n int) string { return fmt.Sprintf("127.0.0.1:%d", port+n) }
	c := newTestCluster(t, 1, func(conf *config.Config) {
		conf.TLS, conf.Members[0].ClientAddress = s.sign("one", config.ServerURI(conf.Cluster)), at(0)
		conf.Rights, conf.Metrics.Listen = config.Rights{Read: []string{"*"}, Admin: []string{"b", "a"}, Feed: []string{"f"}}, at(3)
	})
	reader, own := s.sign("reader", ""), s.sign("two", config.ServerURI(c.conf.Cluster))
	asReader := func(args ...string) commandResult { return oarlock(t, append(args, clientFlags(reader)...)...) }
	oarlock(t, "init", c.path).succeeds(t)
	c.start(1)
	require.Eventually(t, func() bool { return asReader("status", c.path).code == 0 }, time.Minute, 50*time.Millisecond)

	path := filepath.Join(t.TempDir(), "two.toml")
	untrusted := newSigner(t).sign("two", config.ServerURI(c.conf.Cluster))
	asReader("join", path, "2", "--from", at(0), "--address", at(1), "--client-address", at(2),
		"--server-certificate", untrusted.Certificate, "--server-key", untrusted.Key).fails(t, exitFailed, "cannot take over the settings")
	require.NoFileExists(t, path)
	joined := asReader("join", path, "2", "--from", at(0), "--address", at(1), "--client-address", at(2),
		"--server-certificate", own.Certificate, "--server-key", own.Key)
	joined.succeeds(t)
	require.Contains(t, joined.stderr, "also sets metrics.listen")
	conf, err := config.Load(path)
	require.NoError(t, err)
	require.Equal(t, config.Rights{Read: []string{"*"}, Admin: []string{"a", "b"}, Feed: []string{"f"}}, conf.Rights)
	require.Equal(t, c.conf.Timing, conf.Timing)
	require.Empty(t, conf.Metrics.Listen)

	written, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Contains(t, string(written), "\n# copied by oarlock join\nread = [\"*\"]\n", "scripts match a copied line up to its end")
	conf, err = config.Parse(path, []byte(strings.Replace(string(written), "[rights]\n", "[rights]\nadmin = [\"c\"]\n", 1)))
	require.NoError(t, err, "a script may still insert a setting that join has copied")
	require.Equal(t, config.Rights{Read: []string{"*"}, Admin: []string{"c"}, Feed: []string{"f"}}, conf.Rights)

	server := remote.Stream{Dialer: adminDialer(c.conf, reader), Address: at(0)}
	defer server.Close()
	var status wire.ClientStatus
	require.NoError(t, server.CallAndDecode(t.Context(), wire.ClientRequest{Method: wire.MethodStatus, Group: 1}, &status))
	require.Empty(t, status.Settings)
}
