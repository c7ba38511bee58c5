package main

import (
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/testcluster"
)

func TestExpiredServerCertificateIsNotBlamedOnTheVariables(t *testing.T) {
	ca, files := testcluster.Sign(t, nil), newSigner(t).sign("client", "")
	testcluster.Replace(t, files.Authorities, ca.CertPEM)
	t.Setenv("OARLOCK_TLS_KEY", files.Key)
	expired := testcluster.Sign(t, ca, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
	listener := tls.NewListener(testcluster.Listen(t), expired.Config(ca))
	defer listener.Close()
	go func() {
		if conn, err := listener.Accept(); err == nil {
			conn.Read([]byte{0}) // This performs the handshake.
			conn.Close()
		}
	}()
	dial, err := newDialerWith(config.Default(), files)
	require.NoError(t, err)
	_, err = dial(t.Context(), listener.Addr().String())
	require.ErrorContains(t, err, "renew the server's certificate")
	require.NotContains(t, err.Error(), "unset")
}
