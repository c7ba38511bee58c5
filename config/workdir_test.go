package config_test

import (
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// loadRelative writes a configuration into a new working directory, and loads it by its relative name.
func loadRelative(t *testing.T) (c *config.Config, folder string) {
	folder, err := filepath.EvalSymlinks(t.TempDir())
	require.NoError(t, err)
	t.Chdir(folder)
	c, err = config.Generate(1, "data", testcluster.Ports(t, 1))
	require.NoError(t, err)
	require.NoError(t, c.Write("cluster.toml"))
	c, err = config.Load("cluster.toml")
	require.NoError(t, err)
	return c, folder
}

func dirOfServer(t *testing.T, c *config.Config) string {
	spec, err := c.InternalSpec(1)
	require.NoError(t, err)
	return string(spec.Self.Dir)
}

func TestServerGetsAbsolutePathsAndTheFileKeepsRelativeOnes(t *testing.T) {
	c, folder := loadRelative(t)
	data := filepath.Join("data", "1")
	require.Equal(t, filepath.Join(folder, data), dirOfServer(t, c))
	require.Equal(t, data, c.DataDir(c.Members[0]))

	t.Chdir(t.TempDir())
	require.Equal(t, filepath.Join(folder, data), dirOfServer(t, c))
	require.NoError(t, c.AddMember(config.Member{ID: 2, Address: "127.0.0.1:4502", Data: "other"}))
	written, err := config.Load(filepath.Join(folder, "cluster.toml"))
	require.NoError(t, err)
	require.Equal(t, []string{data, "other"}, []string{written.Members[0].Data, written.Members[1].Data})
	require.Equal(t, "cluster.toml", c.Path())
}

func TestDataThatExistsOnlyInTheNewWorkingDirectoryIsStillFound(t *testing.T) {
	c, folder := loadRelative(t)
	require.NoError(t, os.MkdirAll(filepath.Join("later", "data", "1"), 0o700))
	t.Chdir("later")
	require.Equal(t, filepath.Join(folder, "later", "data", "1"), dirOfServer(t, c))
}

func TestServerWarnsOfASecondStoreInTheNewWorkingDirectory(t *testing.T) {
	slowtest.Mark(t)
	c, _ := loadRelative(t)
	require.NoError(t, c.Format(1))
	logOfStart := func() string {
		file, err := os.CreateTemp(t.TempDir(), "log")
		require.NoError(t, err)
		defer file.Close()
		s, err := c.OpenServer(1, kv.New(), slog.New(slog.NewTextHandler(file, nil)))
		require.NoError(t, err)
		require.NoError(t, s.Close())
		text, err := os.ReadFile(file.Name())
		require.NoError(t, err)
		return string(text)
	}
	require.NotContains(t, logOfStart(), "unused=")
	other, folder := loadRelative(t)
	require.NoError(t, os.MkdirAll(filepath.Join("data", "1"), 0o700))
	require.NotContains(t, logOfStart(), "unused=")
	require.NoError(t, other.Format(1))
	require.Equal(t, 1, strings.Count(logOfStart(), "unused="+filepath.Join(folder, "data", "1")))
}

// renameWorkingDirectory also creates another folder with the old name.
func renameWorkingDirectory(t *testing.T, folder string) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows cannot rename a working directory")
	}
	require.NoError(t, os.Rename(folder, folder+".live"))
	require.NoError(t, os.MkdirAll(filepath.Join(folder, "data", "1"), 0o700))
}

func TestConfigStaysWithItsRenamedWorkingDirectory(t *testing.T) {
	c, folder := loadRelative(t)
	before, err := c.InternalSpec(1)
	require.NoError(t, err)
	renameWorkingDirectory(t, folder)
	require.Equal(t, filepath.Join(folder+".live", "data", "1"), dirOfServer(t, c))
	require.NoError(t, before.Self.Dir.Create())
	require.NoError(t, before.Self.Dir.MarkJoined())
	require.FileExists(t, filepath.Join("data", "1", datadir.JoinedName))
}

func TestClientFindsRenewalsAndRevocationsInItsRenamedWorkingDirectory(t *testing.T) {
	_, folder := loadRelative(t)
	ca := testcluster.Sign(t, nil)
	install := func(p *testcluster.Pair) {
		testcluster.Replace(t, "client.pem", p.CertPEM)
		testcluster.Replace(t, "client.key", p.KeyPEM)
	}
	testcluster.Replace(t, "ca.pem", ca.CertPEM)
	install(testcluster.Sign(t, ca))
	settings, err := config.ClientTLS(config.TLS{Certificate: "client.pem", Key: "client.key", Authorities: "ca.pem"})
	require.NoError(t, err)

	renameWorkingDirectory(t, folder)
	renewed := testcluster.Sign(t, ca)
	install(renewed)
	testcluster.Replace(t, "ca.pem.revoked", []byte("leaked.example\n"))
	presented, err := settings.GetClientCertificate(new(tls.CertificateRequestInfo))
	require.NoError(t, err)
	require.Equal(t, renewed.Cert.SerialNumber, presented.Leaf.SerialNumber)
	leaked := testcluster.Sign(t, ca, func(c *x509.Certificate) { c.DNSNames = []string{"leaked.example"} })
	require.ErrorContains(t, settings.VerifyConnection(tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaked.Cert}}), "revoked")
}
