package main

import (
	"crypto/x509"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// signer issues certificates in the type of the configuration.
type signer struct{ *testcluster.Authority }

func newSigner(t *testing.T) signer { return signer{testcluster.NewAuthority(t)} }

func (s signer) sign(name, uri string) config.TLS { return s.Issue(name, uri) }

// clientFlags returns the flags that pass the TLS files to a command.
func clientFlags(files config.TLS) []string {
	return []string{"--tls-certificate", files.Certificate, "--tls-key", files.Key, "--tls-authorities", files.Authorities}
}

func TestServerJoinsAClusterWithTLSFromANewMachine(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	s := newSigner(t)
	port := testPorts(t, 3)
	at := func(i int) string { return fmt.Sprintf("127.0.0.1:%d", port+i) }
	c := newTestCluster(t, 1, func(conf *config.Config) {
		conf.TLS, conf.Members[0].ClientAddress = s.sign("one", config.ServerURI(conf.Cluster)), at(0)
	})
	client := clientFlags(s.sign("client", ""))
	oarlock(t, "init", c.path).succeeds(t)
	c.start(1)
	require.Eventually(t, func() bool { return oarlock(t, append(client, "status", c.path)...).code == 0 }, time.Minute, 50*time.Millisecond)

	path := filepath.Join(t.TempDir(), "two.toml")
	join := []string{"join", path, "2", "--from", at(0), "--address", at(1), "--client-address", at(2)}
	oarlock(t, append(join, "--timeout", "1s")...).fails(t, exitFailed, "if the cluster uses TLS", "--server-certificate")
	oarlock(t, append(join, client...)...).fails(t, exitUsage, "not for a server of this cluster", "--server-certificate")
	require.NoFileExists(t, path)
	own := s.sign("two", config.ServerURI(c.conf.Cluster))
	oarlock(t, append(join, "--server-certificate", own.Certificate, "--server-key", own.Key, "--server-authorities", own.Authorities)...).succeeds(t)

	conf, err := config.Load(path)
	require.NoError(t, err)
	require.Equal(t, map[raft.ServerID]string{1: at(0), 2: at(2)}, conf.ClientAddresses())
	require.Equal(t, own, conf.TLSFor(config.Member{ID: 2}))
	require.False(t, conf.Insecure)

	// A server's certificate that is given with the --tls flags is used both to connect and as the new server's own.
	other := filepath.Join(t.TempDir(), "two.toml")
	join[1] = other
	oarlock(t, append(join, clientFlags(own)...)...).succeeds(t)
}

func TestTLSWithoutAClientAddressIsRefused(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	s := newSigner(t)
	c := newTestCluster(t, 1, func(conf *config.Config) { conf.TLS = s.sign("one", config.ServerURI(conf.Cluster)) })
	for _, words := range [][]string{{"node", c.path, "1", "--init"}, {"cluster", c.path, "1", "--init"}} {
		oarlock(t, words...).fails(t, exitServerConfig, c.path, "client_address", "[tls]", `add client_address = "HOST:PORT"`)
	}
	require.NoDirExists(t, c.dataDir(1))
}

func TestSIGHUPReloadsCertificates(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	s := newSigner(t)
	var uri, serverAddress string
	c := newTestCluster(t, 1, func(conf *config.Config) {
		uri, serverAddress = config.ServerURI(conf.Cluster), fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))
		conf.TLS, conf.Members[0].ClientAddress = s.sign("one", uri), serverAddress
	})
	client := clientFlags(s.sign("client", ""))
	s.Issue("one", uri, func(cert *x509.Certificate) { cert.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} })
	oarlock(t, "init", c.path).succeeds(t)
	n := c.start(1)
	note := func() string { return oarlock(t, append(client, "status", c.path)...).stdout }
	require.Eventually(t, func() bool { return strings.Contains(note(), "lacks the extended key usage clientAuth") }, time.Minute, 10*time.Millisecond)
	require.Contains(t, n.log.String(), "lacks the extended key usage clientAuth")

	s.sign("one", uri)
	require.NoError(t, n.cmd.Process.Signal(syscall.SIGHUP))
	inUse := func() int { return strings.Count(n.log.String(), "certificates in use") }
	require.Eventually(t, func() bool { return inUse() == 2 }, 9*time.Second, 10*time.Millisecond, "by itself the server looks every 10 s")
	require.NotContains(t, note(), "extended key usage")
}

func TestArchiverWarnsBeforeItsCertificateExpires(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const archiverID = 99
	s := newSigner(t)
	c := newTestCluster(t, 1, func(conf *config.Config) {
		conf.TLS, conf.Members[0].ClientAddress = s.sign("one", config.ServerURI(conf.Cluster)), unusedAddress(t)
	})
	files := s.Issue("archiver", "", func(cert *x509.Certificate) {
		cert.NotBefore, cert.NotAfter = time.Now().AddDate(-1, 0, 0), time.Now().AddDate(0, 0, 3)
	})
	archiver := c.startWith(archiverID, exec.Command(binary, append(clientFlags(files), "archive", c.path, t.TempDir())...))
	require.Eventually(t, func() bool { return strings.Contains(archiver.log.String(), "in less than 7 days") }, time.Minute, 10*time.Millisecond)
	require.Zero(t, archiver.terminate(), "%s", archiver.log)
	delete(c.nodes, archiverID)
}
