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

// Sign makes a certificate for a server or client at 127.0.0.1 that is valid for a year. If by is nil, it makes a
// self-signed authority for ten years. The changes modify the certificate before it is signed.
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

// WithURI returns a change that gives a certificate a URI, unless uri is empty.
func WithURI(t testing.TB, uri string) func(*x509.Certificate) {
	parsed, err := url.Parse(uri)
	require.NoError(t, err)
	return func(cert *x509.Certificate) {
		if uri != "" {
			cert.URIs = []*url.URL{parsed}
		}
	}
}

// Config returns settings for both sides of a connection, which present p and require a certificate of an authority.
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

// Files are the paths of one side's TLS files. They can be assigned to a config.TLS.
type Files = struct{ Certificate, Key, Authorities string }

// Authority signs certificates and writes them into Dir. Its own certificate is ca.crt.
type Authority struct {
	Dir  string
	t    testing.TB
	pair *Pair
}

// NewAuthority makes an authority in a new directory.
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

// Issue writes or renews the files of a certificate with the given common name. A server needs a URI, and so does a
// client that has rights.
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

// Handshake connects two sides and returns the error of each. It uses TCP: a net.Pipe has no buffer, so two sides that
// send a refusal at the same time would block for ever.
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
	_, called = tls.Client(outside, calling).Read(make([]byte, 1)) // A client learns of a refusal only when it reads.
	require.NoError(t, outside.Close())
	return <-done, called
}
