package certs

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
)

func TestIgnoredBlockIsANoteAndNoProblem(t *testing.T) {
	s := newServerFixture(t)
	w, next, own := s.newWatcher(), string(testcluster.Sign(t, nil).CertPEM), s.sign()
	var log bytes.Buffer
	w.Logger = slog.New(slog.NewTextHandler(&log, nil))
	s.installPair(own)
	for path, first := range map[string][]byte{s.names.Authorities: s.ca.CertPEM, s.names.Certificate: own.CertPEM} {
		for _, block := range []string{
			"\ufeff" + next, "  " + next, next[:100], strings.Replace(next, "\nM", "\n!", 1), strings.Join(strings.Split(next, ""), "\x00"),
			strings.ReplaceAll(next, "CERTIFICATE", "TRUSTED CERTIFICATE"), strings.ReplaceAll(next, "CERTIFICATE", "X509 CRL"),
		} {
			log.Reset()
			s.write(path, first, []byte(block))
			require.Empty(t, s.checkAfter(w, 0)+s.checkAfter(w, renewalGrace))
			require.Contains(t, strings.Join(w.Files.Notes(), "\n"), path+": 1 of 2 PEM blocks are ignored", block)
			require.Equal(t, 1, strings.Count(log.String(), "check the TLS files"))

			s.write(path, first, []byte("a comment\n"+next), own.KeyPEM)
			w.Check()
			require.Empty(t, w.Files.Notes())
		}
	}
}

func TestClientNamesAnIgnoredAuthority(t *testing.T) {
	server, client := newServerFixture(t), newServerFixture(t)
	client.write(client.names.Authorities, []byte("\ufeff"), server.ca.CertPEM)
	_, err := Open(client.names, Owner{}, keepError)
	require.ErrorContains(t, err, "byte-order mark")

	client.write(client.names.Authorities, client.ca.CertPEM, []byte("\ufeff"), server.ca.CertPEM)
	_, err = client.open().Over(func(ctx context.Context, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})(t.Context(), echo(t, server.open(), false))
	require.ErrorContains(t, err, "1 of 2 PEM blocks are ignored")
}

func TestEncryptedKeyIsNamedAsSuch(t *testing.T) {
	s := newServerFixture(t)
	for _, key := range []string{
		"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
		"-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA\n-----END EC PRIVATE KEY-----\n",
	} {
		s.write(s.names.Key, []byte(key))
		_, err := Open(s.names, Owner{}, keepError)
		require.ErrorContains(t, err, s.names.Key+": the key is encrypted")
	}
}

func TestDigestsDependOnlyOnWhatTheFilesMean(t *testing.T) {
	s, next := newServerFixture(t), testcluster.Sign(t, nil).CertPEM
	digests := func(list string, authorities ...[]byte) (string, string) {
		s.write(s.names.Authorities+RevokedSuffix, []byte(list))
		s.write(s.names.Authorities, authorities...)
		return s.open().Digests()
	}
	revoked, trusted := digests("laptop\nserial=0A\n", s.ca.CertPEM, next)
	require.Equal(t, "2 with the digest e6d7838665dcbe10", revoked, "other releases compare this text")
	sameRevoked, sameTrusted := digests("# leaked\r\nserial=a\r\nCN=Laptop\r\nlaptop", next, []byte("old\n"), s.ca.CertPEM, next)
	require.Equal(t, []string{revoked, trusted}, []string{sameRevoked, sameTrusted})
	otherRevoked, otherTrusted := digests("laptop\nserial=0B\n", s.ca.CertPEM, testcluster.Sign(t, nil).CertPEM)
	require.NotEqual(t, revoked, otherRevoked)
	require.NotEqual(t, trusted, otherTrusted)
}

func TestCertificateOfAnotherClusterGetsAdviceThatChangesTheCluster(t *testing.T) {
	_, err := Open(newServerFixture(t).names, Owner{Cluster: [16]byte{9}}, keepError)
	require.ErrorContains(t, err, "--renew --keep --cluster NAME --members LIST")
}
