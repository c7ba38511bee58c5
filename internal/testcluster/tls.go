package testcluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Pair is a certificate and its key.
type Pair struct {
	Cert            *x509.Certificate
	CertPEM, KeyPEM []byte
	key             *ecdsa.PrivateKey
}

// Sign creates a server or client certificate for 127.0.0.1 that is valid for a year. by is the issuing CA. If by is nil,
// Sign creates a self-signed CA certificate that is valid for ten years. Each function in changes may modify the
// certificate before it is signed.
func Sign(t testing.TB, by *Pair, changes ...func(*x509.Certificate)) *Pair {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	cert := &x509.Certificate{NotBefore: time.Now().Add(-time.Hour)}
	if by == nil {
		cert.Subject, cert.NotAfter = pkix.Name{CommonName: "authority"}, time.Now().AddDate(10, 0, 0)
		cert.IsCA, cert.BasicConstraintsValid, cert.KeyUsage = true, true, x509.KeyUsageCertSign
		by = &Pair{Cert: cert, key: key}
	} else {
		cert.Subject, cert.NotAfter = pkix.Name{CommonName: "server"}, time.Now().AddDate(1, 0, 0)
		cert.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)}
		cert.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	}
	for _, change := range changes {
		change(cert)
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, by.Cert, &key.PublicKey, by.key)
	require.NoError(t, err)
	cert, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	secret, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	return &Pair{
		Cert: cert, CertPEM: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		key: key, KeyPEM: pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: secret}),
	}
}

// WithURI returns an option for Sign that sets the certificate's URI. The option does nothing if uri is empty.
func WithURI(t testing.TB, uri string) func(*x509.Certificate) {
	parsed, err := url.Parse(uri)
	require.NoError(t, err)
	return func(cert *x509.Certificate) {
		if uri != "" {
			cert.URIs = []*url.URL{parsed}
		}
	}
}

// Config returns a TLS configuration for a client or a server. It presents p, and requires the peer's certificate to be
// signed by one of the authorities.
func (p *Pair) Config(authorities ...*Pair) *tls.Config {
	pool := x509.NewCertPool()
	for _, a := range authorities {
		pool.AddCert(a.Cert)
	}
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{p.Cert.Raw}, PrivateKey: p.key}},
		RootCAs:      pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
	}
}

// Files holds the paths of a client's or server's TLS files. It is assignable to config.TLS.
type Files = struct{ Certificate, Key, Authorities string }

// Authority signs certificates and writes them into Dir. Its own certificate is ca.crt.
type Authority struct {
	Dir  string
	t    testing.TB
	pair *Pair
}

// NewAuthority creates a certificate authority in a new temporary directory.
func NewAuthority(t testing.TB) *Authority {
	a := &Authority{Dir: t.TempDir(), t: t, pair: Sign(t, nil)}
	Replace(t, a.Files("").Authorities, a.pair.CertPEM)
	return a
}

// Files returns the paths NAME.crt, NAME.key and ca.crt.
func (a *Authority) Files(name string) Files {
	base := filepath.Join(a.Dir, name)
	return Files{Certificate: base + ".crt", Key: base + ".key", Authorities: filepath.Join(a.Dir, "ca.crt")}
}

// Issue signs a certificate with the given common name, and writes or replaces its files. uri is required for a server,
// and for a client that needs access rights.
func (a *Authority) Issue(name, uri string, changes ...func(*x509.Certificate)) Files {
	a.t.Helper()
	named := func(cert *x509.Certificate) { cert.Subject.CommonName = name }
	pair, files := Sign(a.t, a.pair, append([]func(*x509.Certificate){named, WithURI(a.t, uri)}, changes...)...), a.Files(name)
	Replace(a.t, files.Certificate, pair.CertPEM)
	Replace(a.t, files.Key, pair.KeyPEM)
	return files
}

// Replace replaces a file atomically, like the tools that renew certificates.
func Replace(t testing.TB, path string, parts ...[]byte) {
	t.Helper()
	require.NoError(t, os.WriteFile(path+".new", slices.Concat(parts...), 0o600))
	require.NoError(t, os.Rename(path+".new", path))
}

// Handshake runs a TLS handshake, and returns the server's error and the client's error. It uses TCP because a net.Pipe
// has no buffer: if both sides sent a TLS alert at the same time, they would block forever.
func Handshake(t testing.TB, accepting, calling *tls.Config) (accepted, called error) {
	t.Helper()
	listener := Listen(t)
	outside, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	inside, err := listener.Accept()
	require.NoError(t, err)
	done := make(chan error)
	go func() {
		_, err := tls.Server(inside, accepting).Write([]byte{1})
		done <- errors.Join(err, inside.Close())
	}()
	calling = calling.Clone()
	calling.ServerName = "127.0.0.1"
	_, called = tls.Client(outside, calling).Read(make([]byte, 1)) // Read, because only then does a client see that the server rejected it.
	require.NoError(t, outside.Close())
	return <-done, called
}
