package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func runCerts(t *testing.T, dir, flags string) error {
	_, err := captureOutput(t, newCerts(), append([]string{dir}, strings.Fields(flags)...)...)
	return err
}

func readCertificate(t *testing.T, dir, name string) *x509.Certificate {
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key"))
	require.NoError(t, err)
	return pair.Leaf
}

func TestCertsReplacesACertificateOnlyOnRequestAndNeverTheAuthority(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tls")
	require.NoError(t, runCerts(t, dir, "--cluster shop --members 1@one.example:1 --host ::1 --client ops"))
	ca, first := readCertificate(t, dir, "ca"), readCertificate(t, dir, "server-1")
	require.Empty(t, readCertificate(t, dir, "client-ops").URIs)
	require.ErrorContains(t, runCerts(t, dir, "--cluster bank --members 2@b:1,1@one.example:1"), "not valid for the cluster")
	require.ErrorContains(t, runCerts(t, dir, "--cluster shop --members 1@moved.example:1"), "not valid for moved.example")
	require.NoFileExists(t, filepath.Join(dir, "server-2.crt"))
	require.NoError(t, runCerts(t, dir, "--cluster shop --members 1@one.example:1,2@b:1"))
	require.True(t, first.Equal(readCertificate(t, dir, "server-1")))

	require.NoError(t, runCerts(t, dir, "--renew --valid 9999d"))
	renewed := readCertificate(t, dir, "server-1")
	require.NotEqual(t, first.PublicKey, renewed.PublicKey)
	require.Equal(t, first.URIs, renewed.URIs)
	require.NoError(t, renewed.VerifyHostname("::1"))
	require.NoError(t, renewed.CheckSignatureFrom(ca))
	require.False(t, renewed.NotAfter.After(ca.NotAfter))
	require.NoError(t, runCerts(t, dir, "--renew --keep --cluster bank --members 1@one.example:1"))
	kept := readCertificate(t, dir, "server-1")
	require.NoError(t, kept.VerifyHostname("::1"))
	require.Equal(t, renewed.NotAfter, kept.NotAfter)
	require.True(t, ca.Equal(readCertificate(t, dir, "ca")))
	for _, name := range []string{"ca.key", "server-1.key"} {
		info, err := os.Stat(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode())
	}

	for _, lost := range []string{"ca.key", "ca.crt"} {
		require.NoError(t, os.Remove(filepath.Join(dir, lost)))
		require.ErrorContains(t, runCerts(t, dir, "--client new"), "cannot use the authority")
		require.NoFileExists(t, filepath.Join(dir, lost))
	}
}

func TestCertsRefusesInvalidFlagsAndWritesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tls")
	for flags, want := range map[string]string{
		"":                                       "no certificate is named",
		"--renew":                                "cannot use the authority",
		"--renew --cluster=s":                    "need both",
		"--members 1@a:1":                        "need both",
		"--cluster s --members 1@a:1,1@b:1":      "its own id",
		"--cluster s --members 1@a:1 --host b:1": "without a port",
		"--client a --keep":                      "needs --renew",
		"--client ../ca":                         "not a valid name",
		"--client a --valid 0s":                  "positive",
	} {
		require.ErrorContains(t, runCerts(t, dir, flags), want, flags)
	}
	require.NoDirExists(t, dir)
}

func TestCertsRevokesEveryCertificateOfAKnownName(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, runCerts(t, dir, "--cluster s --members 1@a:1 --client laptop --client server-1"))
	line := func(name string) string {
		return fmt.Sprintf("serial=%X # %s.crt\n", readCertificate(t, dir, name).SerialNumber.Bytes(), name)
	}
	want := "desk\n" + line("client-laptop")
	require.NoError(t, runCerts(t, dir, "--renew"))
	want += line("client-laptop") + line("server-1")
	require.NoError(t, os.Remove(filepath.Join(dir, "client-laptop.crt")))

	file := filepath.Join(dir, "ca.crt.revoked")
	for flags, why := range map[string]string{
		"--revoke lapotp": "no certificate named", "--revoke ca": "no certificate named", "--revoke server-1": "can mean", "--renew": "no other flag",
	} {
		require.ErrorContains(t, runCerts(t, dir, "--revoke laptop "+flags), why)
		require.NoFileExists(t, file)
	}
	require.NoError(t, os.WriteFile(file, []byte("desk"), 0o600))
	require.NoError(t, runCerts(t, dir, "--revoke laptop --revoke client-laptop"))
	require.NoError(t, os.Remove(filepath.Join(dir, "serials.txt")))
	require.ErrorContains(t, runCerts(t, dir, "--revoke server-1.crt"), "may lack earlier certificates")
	content, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, want, string(content))
}
